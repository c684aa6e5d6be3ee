/* Finds the caller of a function, from the call frame information (.eh_frame) in a process's memory.
 *
 * Only the stack pointer and the frame pointer are followed, because compilers base frames on no other register.
 * See DWARF 5, section 6.4.
 */
#include "inspection/inspection.h"
#include "holds/holds.h"
#include "sandbox/sandbox.h"

#include <elf.h>

#define ENTRY_BYTES 4096
#define SECTION_BYTES_MAX (64ul << 20)
#define STATES_MAX 8
#define SORTED_TABLE 0x3b031b01 /* The version and the encodings that linkers give .eh_frame_hdr. */

/* The caller's stack pointer is a register plus `offset`. Its frame pointer and the return address are `saved_bp` and
 * `saved_pc` from there, or still in their registers if those are 0. */
typedef struct {
    u64 base;
    int64_t offset, saved_bp, saved_pc;
} FrameRule;

/* The units in which an entry counts distances in the code and on the stack. */
typedef struct {
    int64_t code, data;
} Units;

typedef struct {
    const unsigned char *at, *end;
} Reader;

static u64 read_fixed(Reader *reader, size_t size) {
    u64 value = 0;
    if (reader->at + size <= reader->end) memcpy(&value, reader->at, size);
    reader->at += size;
    return value;
}

static int64_t read_varint(Reader *reader, bool is_signed) {
    u64 value = 0, byte, shift = 0;
    do {
        byte = read_fixed(reader, 1);
        value |= (byte & 0x7f) << shift;
        shift += 7;
    } while (byte & 0x80 && shift < 63);
    return is_signed && byte & 0x40 ? value | ~0ul << shift : value;
}

static void skip_block(Reader *reader) {
    size_t size = read_varint(reader, false);
    reader->at += MIN(size, ENTRY_BYTES);
}

static void set_saved(FrameRule *rule, int number, int64_t offset) {
    if (number == DWARF_FP) rule->saved_bp = offset;
    if (number == DWARF_LINK) rule->saved_pc = offset;
}

/* Apply the instructions up to `distance` bytes into the function. */
static void interpret(Reader *code, Units units, u64 distance, FrameRule *rule) {
    FrameRule remembered[STATES_MAX];
    size_t depth = 0;
    for (u64 position = 0; code->at < code->end && position <= distance;) {
        unsigned opcode = read_fixed(code, 1), operand = opcode & 0x3f;
        switch (opcode & 0xc0 ?: opcode) {
        case 0x40: position += units.code * operand; break;
        case 0x02 ... 0x04: position += units.code * read_fixed(code, 1 << (opcode - 2)); break;
        case 0x05:
        case 0x11: operand = read_varint(code, false); /* fall through */
        case 0x80: set_saved(rule, operand, units.data * read_varint(code, opcode == 0x11)); break;
        case 0x06 ... 0x08: operand = read_varint(code, false); /* fall through */
        case 0xc0: set_saved(rule, operand, 0); break;
        case 0x0a: remembered[depth++ % STATES_MAX] = *rule; break;
        case 0x0b: *rule = depth ? remembered[--depth % STATES_MAX] : *rule; break;
        case 0x0c: rule->base = read_varint(code, false); /* fall through */
        case 0x0e: rule->offset = read_varint(code, false); break;
        case 0x0d: rule->base = read_varint(code, false); break;
        case 0x09: read_varint(code, false); /* fall through */
        case 0x2e: read_varint(code, false); break;
        case 0x10: read_varint(code, false), skip_block(code); break;
        case 0x0f: skip_block(code), rule->base = 0; break; /* An expression is not evaluated. */
        case 0x2d: /* On arm64, this marks a signed return address. The engine turns signing off. */
        case 0x00: break;
        default: rule->base = 0; return;
        }
    }
}

static Reader read_entry(const Thread *t, u64 address, unsigned char *buffer) {
    uint32_t size = 0;
    peek(t, address, &size, sizeof size);
    size = MIN(size, ENTRY_BYTES);
    return (Reader){buffer, buffer + (peek(t, address + sizeof size, buffer, size) ? size : 0)};
}

/* Return the address of .eh_frame_hdr in the file that is mapped from `base` on, or 0. */
static u64 find_index(const Thread *t, u64 base) {
    Elf64_Ehdr file;
    Elf64_Phdr segment;
    if (!peek(t, base, &file, sizeof file) || memcmp(file.e_ident, ELFMAG, SELFMAG)) return 0;
    for (size_t i = 0; i < file.e_phnum && peek(t, base + file.e_phoff + i * sizeof segment, &segment, sizeof segment);
         i++)
        if (segment.p_type == PT_GNU_EH_FRAME) return segment.p_vaddr + (file.e_type == ET_DYN ? base : 0);
    return 0;
}

Modules list_modules(const Thread *t) {
    Modules modules = {0};
    u64 base = 0;
    FILE *maps = open_of_process(t->tid, "maps");
    for (Mapping each; next_mapping(maps, &each);) {
        if (*each.name && !each.offset) base = each.start;
        if (*each.name && each.access[1] == 'w' && !modules.data) modules.data = each.start;
        if (!*each.name || each.access[2] != 'x' || modules.count == LENGTH(modules.code)) continue;
        modules.code[modules.count++] = (Module){each.start, each.end, find_index(t, base)};
    }
    fclose(maps);
    return modules;
}

/* Return the address of the last entry that starts at or before `address`, and store that start. */
static u64 find_entry(const Thread *t, u64 index, u64 address, u64 *start) {
    uint32_t header[3];
    if (!index || !peek(t, index, header, sizeof header) || *header != SORTED_TABLE) return 0;
    u64 entry = 0;
    for (size_t low = 0, high = header[2]; low < high;) {
        size_t middle = (low + high) / 2;
        int32_t pair[2];
        if (!peek(t, index + sizeof header + middle * sizeof pair, pair, sizeof pair)) return 0;
        if (index + pair[0] > address) {
            high = middle;
            continue;
        }
        *start = index + pair[0];
        entry = index + pair[1];
        low = middle + 1;
    }
    return entry;
}

static bool find_section(int fd, const char *wanted, Elf64_Shdr *section) {
    Elf64_Ehdr file;
    Elf64_Shdr names;
    if (pread(fd, &file, sizeof file, 0) != sizeof file || file.e_type != ET_EXEC) return false;
    if (pread(fd, &names, sizeof names, file.e_shoff + file.e_shstrndx * sizeof names) != sizeof names) return false;
    for (size_t i = 0; i < file.e_shnum; i++) {
        char name[16] = "";
        if (pread(fd, section, sizeof *section, file.e_shoff + i * sizeof *section) != sizeof *section) return false;
        if (pread(fd, name, sizeof name - 1, names.sh_offset + section->sh_name) < 0) return false;
        if (!strcmp(name, wanted)) return true;
    }
    return false;
}

/* Copy the call frame information of a program that has no index of it, as after `gcc -static`. The caller frees it. */
bool read_unindexed_frames(const Thread *t, Modules *modules) {
    if (!modules->count || modules->code[0].index) return false;
    Elf64_Shdr section;
    FILE *program = open_of_process(t->tid, "exe");
    bool is_found = find_section(fileno(program), ".eh_frame", &section);
    fclose(program);
    if (!is_found || section.sh_size > SECTION_BYTES_MAX) return false;
    modules->frames = allocate(section.sh_size);
    modules->frames_address = section.sh_addr;
    modules->frames_size = peek(t, section.sh_addr, modules->frames, section.sh_size) ? section.sh_size : 0;
    return modules->frames_size;
}

/* Do what `find_entry` does, without an index. */
static u64 scan_for_entry(const Modules *modules, u64 address, u64 *start) {
    struct {
        uint32_t size, common; /* `common` is 0 in an entry that describes no function. */
        int32_t start;
        uint32_t length;
    } entry;
    for (u64 at = 0; at + sizeof entry <= modules->frames_size; at += sizeof entry.size + entry.size) {
        memcpy(&entry, modules->frames + at, sizeof entry);
        *start = modules->frames_address + at + offsetof(typeof(entry), start) + entry.start;
        if (entry.size && entry.common && address - *start < entry.length) return modules->frames_address + at;
    }
    return 0;
}

static bool find_rule(const Thread *t, const Modules *modules, u64 index, u64 address, FrameRule *rule) {
    unsigned char own_bytes[ENTRY_BYTES], common_bytes[ENTRY_BYTES];
    u64 start = 0, entry = index ? find_entry(t, index, address, &start) : scan_for_entry(modules, address, &start);
    if (!entry) return false;
    Reader own = read_entry(t, entry, own_bytes);
    Reader common = read_entry(t, entry + 4 - read_fixed(&own, 4), common_bytes);
    read_fixed(&own, 4);
    if (address - start >= read_fixed(&own, 4)) return false;
    read_fixed(&common, 5); /* The ID and the version. */
    if (read_fixed(&common, 1) != 'z') return false;
    while (read_fixed(&common, 1)) continue;
    Units units = {.code = read_varint(&common, false)};
    units.data = read_varint(&common, true);
    read_varint(&common, false); /* The column of the return address. */
    skip_block(&common);
    skip_block(&own);
    interpret(&common, units, 0, rule);
    interpret(&own, units, address - start, rule);
    return rule->base == DWARF_SP || rule->base == DWARF_FP;
}

/* Return NULL if the code has no call frame information. Each hold unwinds a stack, and to read a rule takes many
 * calls, so those of known programs are remembered. */
static const FrameRule *recall_rule(const Thread *t, const Modules *modules, u64 index, u64 address) {
    static Map known;
    static FrameRule found, undescribed;
    const Code *code = index ? code_at(t->process, address) : NULL;
    u64 offset = code ? address - code->start + code->offset : 0;
    FrameRule *rule = code ? map_get(&known, code->program->number, offset) : NULL;
    if (!rule) {
        found = (FrameRule){.saved_pc = -PUSHED_BYTES};
        rule = find_rule(t, modules, index, address, &found) ? &found : &undescribed;
        if (code && rule == &found) rule = memcpy(allocate(sizeof found), &found, sizeof found);
        if (code) map_put(&known, code->program->number, offset, rule);
    }
    return rule == &undescribed ? NULL : rule;
}

/* Replace the registers with those of the caller. Code without call frame information must have a frame pointer. */
Unwound unwind(const Thread *t, const Modules *modules, Registers *frame) {
    u64 index = 0;
    for (const Module *module = modules->code; module < modules->code + modules->count; module++)
        if (module->start <= frame->pc && frame->pc < module->end) index = module->index;
    const FrameRule *described = recall_rule(t, modules, index, frame->pc);
    FrameRule rule =
        described ? *described : (FrameRule){.base = DWARF_FP, .offset = 16, .saved_bp = -16, .saved_pc = -8};
    u64 sp = (rule.base == DWARF_SP ? frame->sp : frame->bp) + rule.offset;
    if (sp < frame->sp || (rule.saved_pc && sp == frame->sp)) return NO_CALLER;
    frame->pc = frame->link;
    frame->link = 0;
    if ((rule.saved_pc && !peek(t, sp + rule.saved_pc, &frame->pc, 8)) || !frame->pc) return NO_CALLER;
    if (rule.saved_bp && !peek(t, sp + rule.saved_bp, &frame->bp, 8)) return NO_CALLER;
    frame->sp = sp;
    frame->pc--; /* Within the call, which may be the last instruction of a function or a line. */
    return described ? BY_TABLE : BY_FRAME_POINTER;
}
