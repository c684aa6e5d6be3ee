/* Reads the Python frames of a thread from the memory of CPython 3.11 to 3.15. Any other version has none. */
#include "inspection/inspection.h"
#include "sandbox/sandbox.h"

#include <elf.h>

#define THREADS_MAX 4096
#define FRAMES_MAX 100
#define TEXT_CHARACTERS_MAX 1000
#define LINE_TABLE_BYTES_MAX (1 << 20)
#define REFERENCE_TAGS 3ul

/* The offsets of the fields that are needed, which differ between versions and builds. */
typedef struct {
    u64 first_interpreter;              /* in _PyRuntimeState */
    u64 next_interpreter, first_thread; /* in PyInterpreterState */
    u64 next_thread, thread_id;         /* in PyThreadState */
    u64 c_frame, current_frame;         /* `c_frame` is 0 if the thread's state holds the current frame itself. */
    u64 code, previous, instruction;    /* in _PyInterpreterFrame */
    u64 file_name, qualified_name, line_table, first_line, instructions; /* in PyCodeObject */
    u64 object_type, bytes_size, bytes_content;
    u64 text_length, text_state, ascii_text, non_ascii_text; /* in a string */
    u64 width_shift;        /* That of the width of a character, in a string's state. */
    u64 copy_index, copies; /* In a frame and in its code, if each thread has a copy of the instructions. */
} Layout;

static const Layout layout_of_3_11 = {48, 0,   16, 8,  160, 56, 8,  32, 48, 56, 112, 128, 136,
                                      72, 184, 8,  16, 32,  16, 32, 48, 72, 2,  0,   0};
static const Layout layout_of_3_12 = {48, 0,   72, 8,  144, 56, 0,  0,  8,  56, 112, 128, 136,
                                      68, 192, 8,  16, 32,  16, 32, 40, 56, 2,  0,   0};

/* Later versions publish their offsets in _Py_DebugOffsets, at the start of _PyRuntime. That has a group of words for
 * each structure, which grows at its end. These are the positions of the groups, and of one word that has moved. */
typedef struct {
    u64 minor, thread, thread_id, frame, code, object, bytes, text;
} Groups;

static const Groups published[] = {
    {13, 19, 25, 28, 34, 44, 64, 67},
    {14, 22, 28, 31, 39, 50, 74, 77},
    {15, 22, 31, 39, 47, 58, 86, 89},
};
enum { IS_FREE_THREADED = 2, RUNTIME_GROUP = 3, INTERPRETER_GROUP = 6, PUBLISHED_WORDS = 96 };

/* The kinds of entry in a table of lines. Those up to the first have the previous entry's line. */
enum { SAME_LINE = 10, NO_COLUMNS = 13, LONG_FORM = 14, NO_LOCATION = 15 };

/* The addresses of some variables of an interpreter. */
typedef struct Python {
    u64 runtime, runtime_size, version, code_type;
    Layout layout; /* It is all zero if the version is not known. */
} Python;

static u64 word_at(const Thread *t, u64 address) {
    u64 word = 0;
    return peek(t, address, &word, sizeof word) ? word : 0;
}

static void *read_section(int file, const Elf64_Ehdr *header, size_t index, uint32_t type, Elf64_Shdr *section) {
    if (pread(file, section, sizeof *section, header->e_shoff + index * sizeof *section) != sizeof *section)
        return NULL;
    if (section->sh_type != type || section->sh_size > INT32_MAX) return NULL;
    char *content = allocate(section->sh_size + 1);
    if (pread(file, content, section->sh_size, section->sh_offset) < 0) section->sh_size = 0;
    return content;
}

static void note_symbol(Python *python, const char *name, u64 address, u64 size) {
    if (!strcmp(name, "_PyRuntime")) {
        python->runtime = address;
        python->runtime_size = size;
    }
    if (!strcmp(name, "Py_Version")) python->version = address;
    if (!strcmp(name, "PyCode_Type")) python->code_type = address;
}

/* Take the variables that the file of a mapping defines. The mapping is that of the file's start. */
static void find_symbols(Python *python, const Mapping *mapping) {
    Elf64_Ehdr header = {0};
    int file = open(mapping->name, O_RDONLY);
    if (file < 0) return;
    bool is_elf = read(file, &header, sizeof header) == sizeof header && !memcmp(header.e_ident, ELFMAG, SELFMAG);
    u64 base = header.e_type == ET_DYN ? mapping->start : 0;
    for (size_t index = 0; is_elf && index < header.e_shnum; index++) {
        Elf64_Shdr table, texts;
        Elf64_Sym *symbols = read_section(file, &header, index, SHT_DYNSYM, &table);
        char *names = symbols ? read_section(file, &header, table.sh_link, SHT_STRTAB, &texts) : NULL;
        for (size_t i = 0; names && i < table.sh_size / sizeof *symbols; i++)
            if (symbols[i].st_shndx != SHN_UNDEF && symbols[i].st_name < texts.sh_size)
                note_symbol(python, names + symbols[i].st_name, base + symbols[i].st_value, symbols[i].st_size);
        free(names);
        free(symbols);
    }
    close(file);
}

static Layout published_layout(const u64 *words, const Groups *at) {
    bool has_copies = words[IS_FREE_THREADED] && at->minor >= 14;
    return (Layout){
        .first_interpreter = words[RUNTIME_GROUP + 2],
        .next_interpreter = words[INTERPRETER_GROUP + 2],
        .first_thread = words[INTERPRETER_GROUP + 3],
        .next_thread = words[at->thread + 2],
        .current_frame = words[at->thread + 4],
        .thread_id = words[at->thread_id],
        .previous = words[at->frame + 1],
        .code = words[at->frame + 2],
        .instruction = words[at->frame + 3],
        .file_name = words[at->code + 1],
        .qualified_name = words[at->code + 3],
        .line_table = words[at->code + 4],
        .first_line = words[at->code + 5],
        .instructions = words[at->code + 9],
        .object_type = words[at->object + 1],
        .bytes_size = words[at->bytes + 1],
        .bytes_content = words[at->bytes + 2],
        .text_state = words[at->text + 1],
        .text_length = words[at->text + 2],
        .ascii_text = words[at->text + 3],
        .non_ascii_text = words[at->text + 3] + 2 * sizeof(u64),
        .width_shift = has_copies ? 8 : 2,
        .copy_index = has_copies ? words[at->frame + 7] : 0,
        .copies = has_copies ? words[at->code + 10] : 0,
    };
}

static Layout find_layout(const Thread *t, const Python *python) {
    u64 minor = word_at(t, python->version) >> 16 & 0xff, words[PUBLISHED_WORDS];
    if (minor == 11) return layout_of_3_11;
    if (minor == 12) return layout_of_3_12;
    for (const Groups *groups = published; groups < published + LENGTH(published); groups++)
        if (groups->minor == minor && peek(t, python->runtime, words, sizeof words))
            return published_layout(words, groups);
    return (Layout){0};
}

/* Return NULL if the interpreter has not been loaded yet. */
static const Python *find_python(const Thread *t) {
    Python found = {0};
    FILE *maps = open_of_process(t->tid, "maps");
    for (Mapping each; !found.runtime && next_mapping(maps, &each);)
        if (!each.offset && *each.name == '/' && strstr(strrchr(each.name, '/'), "python")) find_symbols(&found, &each);
    fclose(maps);
    if (!found.runtime) return NULL;
    found.layout = find_layout(t, &found);
    return memcpy(allocate(sizeof found), &found, sizeof found);
}

static const Python *python_of(const Thread *t) {
    Process *process = t->process;
    if (process->is_python && !process->python) process->python = find_python(t);
    return process->python;
}

/* Return whether an address is in the interpreter's own state. Its global lock is there, and no lock of the program. */
bool is_in_python_runtime(const Thread *t, u64 address) {
    const Python *python = python_of(t);
    return python && address - python->runtime < python->runtime_size;
}

static u64 innermost_python_frame(const Thread *t, const Python *python) {
    const Layout *layout = &python->layout;
    u64 interpreter = word_at(t, python->runtime + layout->first_interpreter);
    for (int count = 0; count < THREADS_MAX && word_at(t, interpreter + layout->next_interpreter); count++)
        interpreter = word_at(t, interpreter + layout->next_interpreter); /* The main one is last. */
    u64 state = word_at(t, interpreter + layout->first_thread);
    u64 frame = 0;
    /* A new thread's state has the ID of its creator until it starts, so the first one with a frame counts. */
    for (int count = 0; state && !frame && count < THREADS_MAX; count++) {
        u64 holder = layout->c_frame ? word_at(t, state + layout->c_frame) : state;
        if (word_at(t, state + layout->thread_id) == (u64)t->tid) frame = word_at(t, holder + layout->current_frame);
        state = word_at(t, state + layout->next_thread);
    }
    return frame;
}

/* Write a string as its code points in hexadecimal, with a dot after each. */
static void format_text(const Thread *t, const Layout *layout, u64 string, char *text) {
    unsigned char characters[4 * TEXT_CHARACTERS_MAX];
    u64 state = word_at(t, string + layout->text_state) >> layout->width_shift;
    u64 length = MIN(word_at(t, string + layout->text_length), TEXT_CHARACTERS_MAX);
    u64 width = state & 7, is_ascii = state >> 4 & 1;
    u64 start = string + (is_ascii ? layout->ascii_text : layout->non_ascii_text);
    strcpy(text, ".");
    if (width > 4 || !peek(t, start, characters, length * width)) return;
    for (u64 i = 0; i < length; i++) {
        uint32_t point = 0;
        memcpy(&point, characters + i * width, width);
        text += sprintf(text, "%x.", point);
    }
}

static long signed_varint(const unsigned char *at) {
    u64 value = 0;
    for (int shift = 0; shift < 36; shift += 6, at++) {
        value |= (u64)(*at & 63) << shift;
        if (!(*at & 64)) break;
    }
    return value & 1 ? -(long)(value >> 1) : (long)(value >> 1);
}

/* Return the line of the instruction with an index, or 0. Only the first byte of an entry has its highest bit set. */
static long line_of(const Thread *t, const Layout *layout, u64 code, long index) {
    u64 table = word_at(t, code + layout->line_table), size = word_at(t, table + layout->bytes_size);
    if (size > LINE_TABLE_BYTES_MAX) return 0;
    unsigned char *entries = allocate(size + 1);
    long line = (int)word_at(t, code + layout->first_line);
    if (!peek(t, table + layout->bytes_content, entries, size)) line = size = 0;
    for (u64 at = 0; at < size && index >= 0; at++) {
        if (!(entries[at] & 0x80)) continue;
        int kind = entries[at] >> 3 & 15;
        if (kind == NO_COLUMNS || kind == LONG_FORM) line += signed_varint(entries + at + 1);
        else if (kind > SAME_LINE && kind != NO_LOCATION) line += kind - SAME_LINE;
        index -= (entries[at] & 7) + 1;
    }
    free(entries);
    return line;
}

/* Return the address of the first of the instructions that a frame executes. An array of copies begins with its size.
 */
static u64 instructions_of(const Thread *t, const Layout *layout, u64 frame, u64 code) {
    if (!layout->copies) return code + layout->instructions;
    uint32_t index = word_at(t, frame + layout->copy_index);
    return word_at(t, word_at(t, code + layout->copies) + (1 + index) * sizeof(u64));
}

static void report_frame(const Thread *t, const Python *python, u64 frame) {
    static char function[9 * TEXT_CHARACTERS_MAX + 1], file[sizeof function];
    const Layout *layout = &python->layout;
    u64 code = word_at(t, frame + layout->code) & ~REFERENCE_TAGS;
    if (word_at(t, code + layout->object_type) != python->code_type)
        return; /* The interpreter has frames of its own. */
    long index = (long)(word_at(t, frame + layout->instruction) - instructions_of(t, layout, frame, code)) / 2;
    format_text(t, layout, word_at(t, code + layout->qualified_name), function);
    format_text(t, layout, word_at(t, code + layout->file_name), file);
    report("python_frame %ld %s %s", line_of(t, layout, code, index), function, file);
}

/* Report the frames of the thread whose stack has just been reported, the innermost first. */
void report_python_frames(const Thread *t) {
    const Python *python = python_of(t);
    if (!python || !python->layout.first_interpreter) return;
    u64 frame = innermost_python_frame(t, python);
    for (int depth = 0; frame && depth < FRAMES_MAX; depth++) {
        report_frame(t, python, frame);
        frame = word_at(t, frame + python->layout.previous);
    }
}
