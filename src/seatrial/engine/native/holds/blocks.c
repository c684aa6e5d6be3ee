/* Breakpoints on the basic blocks of the nodes' programs. They record coverage, and let a thread be held anywhere.
 *
 * 1. A breakpoint is removed when a thread reaches it, so code runs at full speed until it is armed again.
 * 2. The blocks of a program come from a table in the cache, which blocks/tables.py writes and a bundle contains.
 * 3. The harness's own processes have no breakpoints.
 * 4. Most blocks run only while a program starts. Without coverage, only those next to locks have a breakpoint then.
 *    The rest of the program's own code gets them when preemption starts.
 */
#include "holds/holds.h"
#include "files/files.h"
#include "sandbox/sandbox.h"

#include <sys/mman.h>

#define BREAKPOINT ((Opcode)BREAKPOINT_INSTRUCTION)

/* Return the index of the first entry at or after an offset. */
static size_t first_from(const Program *program, u64 offset) {
    size_t low = 0, high = program->count;
    while (low < high) {
        size_t middle = (low + high) / 2;
        if (program->table->entries[middle].offset < offset) low = middle + 1;
        else high = middle;
    }
    return low;
}

/* A block learns its program only here, so that the memory of unused blocks stays untouched. */
static Block *block_of(Program *program, size_t index) {
    program->blocks[index].program = program;
    return &program->blocks[index];
}

Block *block_with_offset(Program *program, u64 offset) {
    size_t index = first_from(program, offset);
    return index < program->count && program->table->entries[index].offset == offset ? block_of(program, index) : NULL;
}

const Code *code_at(const Process *process, u64 address) {
    const Code *code = process->code;
    while (code && (address < code->start || address >= code->end)) code = code->next;
    return code;
}

/* Return the block that contains an address, if that is in the user's own code. */
const Block *own_block_at(const Process *process, u64 address) {
    const Code *code = code_at(process, address);
    if (!code) return NULL;
    size_t next = first_from(code->program, address - code->start + code->offset + 1);
    if (!next) return NULL;
    const Block *block = block_of(code->program, next - 1);
    return entry_of(block)->traits & OWN_CODE ? block : NULL;
}

static u64 address_in(const Code *code, const Entry *entry) {
    return code->start + entry->offset - code->offset;
}

static int open_of_thread(const Thread *t, const char *name, int flags) {
    char path[64];
    snprintf(path, sizeof path, "/proc/%d/%s", t->tid, name);
    return open(path, flags);
}

static void put_opcode(unsigned char *code, Opcode opcode) {
    memcpy(code, &opcode, sizeof opcode);
}

static bool applies_to(const Process *process, const Entry *entry) {
    return process->is_python || !(entry->traits & PYTHON_LOCK);
}

/* Pages without a breakpoint are not written, so processes still share them. Code that is gone is left alone. */
static void arm_mapping(const Thread *t, const Code *code) {
    const Program *program = code->program;
    const Entry *entries = program->table->entries;
    size_t next = first_from(program, code->offset), end = first_from(program, code->offset + code->end - code->start);
    if (next == end) return;
    int memory = open_of_thread(t, "mem", O_RDWR);
    while (next < end) {
        if (program->blocks[next].disarmed) {
            next++;
            continue;
        }
        unsigned char page[PAGE_SIZE];
        u64 start = address_in(code, &entries[next]) & PAGE_MASK;
        bool is_mapped = code_at(t->process, start) == code && pread(memory, page, PAGE_SIZE, start) == PAGE_SIZE;
        bool is_changed = false;
        for (; next < end && address_in(code, &entries[next]) < start + PAGE_SIZE; next++) {
            unsigned char *opcode = page + entries[next].offset % PAGE_SIZE;
            if (!is_mapped || program->blocks[next].disarmed || !applies_to(t->process, &entries[next])) continue;
            if (opcode_at(opcode) != opcode_at(entries[next].code)) continue;
            put_opcode(opcode, BREAKPOINT);
            is_changed = true;
        }
        if (is_changed) MUST(pwrite(memory, page, PAGE_SIZE, start) == PAGE_SIZE);
    }
    close(memory);
}

void omit_needless_blocks(Program *program) {
    uint32_t needed = NEAR_SYNC | EMULATED | PAUSE | (has_preemption_started() ? OWN_CODE : 0);
    for (size_t i = 0; i < program->count; i++)
        program->blocks[i].disarmed = !(program->table->entries[i].traits & needed);
}

/* Called when preemption starts. */
void arm_own_code(void) {
    if (!omits_coverage) return;
    for (Program *program = programs; program; program = program->next)
        for (size_t i = 0; i < program->count; i++)
            if (program->table->entries[i].traits & OWN_CODE && !program->blocks[i].visits)
                program->blocks[i].disarmed = false;
    EACH_THREAD(t) {
        if (t->tid != t->process->pid || t->dead) continue;
        for (const Code *code = t->process->code; code; code = code->next) arm_mapping(t, code);
    }
}

static void add_code(Thread *t, Program *program, u64 start, u64 end, u64 offset) {
    Code *code = allocate(sizeof *code);
    *code = (Code){t->process->code, start, end, offset, program};
    t->process->code = code;
    arm_mapping(t, code);
}

static Program *program_at(const char *source, const char *path) {
    int file = open(source, O_RDONLY);
    if (file < 0) return NULL;
    Program *program = find_program(file, path);
    close(file);
    return program;
}

/* The blocks of an interpreter say little about the program that it runs, and it assumes that its code is unchanged. */
static bool is_interpreter(Program *program) {
    if (!*program->table->runtime) return false;
    if (program->is_announced) return true;
    program->is_announced = true;
    report("interpreter %.15s", program->table->runtime);
    return true;
}

/* Of Python's libraries, only the one with its locks has blocks. */
static bool has_blocks(const Process *process, const char *path) {
    if (process->is_python) return strstr(path, "/libc.so") || strstr(path, "/libc-");
    return process->image && strcmp(path, PRELOAD_FILE);
}

/* Called after exec, which has mapped the program and its loader, and for the copy of a template. */
void instrument_image(Thread *t) {
    Process *process = t->process;
    process->code = NULL;
    process->image = NULL;
    process->is_python = false;
    process->python = NULL;
    process->runtime = NULL;
    process->is_alone = false;
    if (!process->node || process->is_subreaper || !has_tables()) return;
    char link[64], path[PATH_BYTES] = {0};
    snprintf(link, sizeof link, "/proc/%d/exe", t->tid);
    MUST(readlink(link, path, sizeof path - 1) > 0);
    Program *image = program_at(link, path);
    process->is_python = is_command() && image && !strcmp(image->table->runtime, "Python");
    if (is_command() && image && *image->table->runtime) expect_runtime(process, image->table->runtime);
    if (!image) return;
    if (!is_interpreter(image)) process->image = image;
    FILE *maps = open_of_process(t->tid, "maps");
    for (Mapping each; next_mapping(maps, &each);) {
        if (strcmp(each.access, "r-xp") || *each.name != '/' || !has_blocks(process, each.name)) continue;
        Program *program = strcmp(each.name, path) ? program_at(each.name, each.name) : image;
        if (program) add_code(t, program, each.start, each.end, each.offset);
    }
    fclose(maps);
}

/* Called after an mmap, with which a loader may have added a library's code. */
void instrument_mapping(Thread *t, u64 start) {
    const u64 *args = t->call.args;
    bool is_private_file = (args[3] & (MAP_TYPE | MAP_ANONYMOUS)) == MAP_PRIVATE;
    bool may_have_blocks = t->process->image || t->process->is_python;
    if (!may_have_blocks || !is_private_file || (int)args[2] != (PROT_READ | PROT_EXEC)) return;
    char path[PATH_BYTES];
    if (!descriptor_path(t, args[4], path) || !has_blocks(t->process, path)) return;
    int file = borrow(t, args[4]);
    Program *program = find_program(file, path);
    close(file);
    if (program) add_code(t, program, start, start + args[1], args[5]);
}

/* Replace the first opcode of a block, unless the program has unmapped or changed the code there. */
static bool replace_opcode(const Thread *t, u64 address, const Entry *entry, Opcode before, Opcode after) {
    union {
        long word;
        unsigned char bytes[sizeof(long)];
    } memory;
    u64 start = address & ~(sizeof(long) - 1); /* An aligned word is within one page. */
    size_t at = address - start;
    errno = 0;
    memory.word = ptrace(PTRACE_PEEKTEXT, t->tid, start, 0);
    if (errno || opcode_at(memory.bytes + at) != before) return false;
    for (size_t i = at + sizeof(Opcode); i < sizeof memory && after == BREAKPOINT; i += sizeof(Opcode)) {
        Opcode following = opcode_at(memory.bytes + i);
        if (following != opcode_at(entry->code + i - at) && following != BREAKPOINT) return false;
    }
    put_opcode(memory.bytes + at, after);
    return before == after || !ptrace(PTRACE_POKETEXT, t->tid, start, memory.word);
}

/* Insert or remove the block's breakpoint in every process that has its code, apart from `skipped`. */
static void set_armed(Block *block, bool is_armed, const Process *skipped) {
    const Entry *entry = entry_of(block);
    EACH_THREAD(t) {
        if (t->tid != t->process->pid || t->process == skipped || !applies_to(t->process, entry)) continue;
        for (const Code *code = t->process->code; code; code = code->next) {
            u64 address = address_in(code, entry);
            if (code->program != block->program || code_at(t->process, address) != code) continue;
            if (is_armed) replace_opcode(t, address, entry, opcode_at(entry->code), BREAKPOINT);
            else replace_opcode(t, address, entry, BREAKPOINT, opcode_at(entry->code));
        }
    }
}

/* Restore the code of a process that another engine will take over. */
void remove_breakpoints(const Thread *t) {
    for (const Code *code = t->process->code; code; code = code->next) {
        const Entry *entries = code->program->table->entries;
        size_t end = first_from(code->program, code->offset + code->end - code->start);
        for (size_t i = first_from(code->program, code->offset); i < end; i++)
            replace_opcode(t, address_in(code, &entries[i]), &entries[i], BREAKPOINT, opcode_at(entries[i].code));
    }
}

void rearm(Block *block) {
    block->disarmed = false;
    set_armed(block, true, NULL);
}

Block *block_at(const Process *process, u64 address) {
    const Code *code = code_at(process, address);
    return code ? block_with_offset(code->program, code->offset + address - code->start) : NULL;
}

static void count_visit(Block *block) {
    if (!block->visits && !omits_coverage)
        report("reached %d %u %lu", block->program->number, entry_of(block)->offset, NOW);
    if (block->visits < UINT32_MAX) block->visits++;
}

/* Called at a `pause`. Return whether it keeps its breakpoint, because the thread may be waiting for another. */
static bool counts_pause(Thread *t, const Block *block) {
    if (!is_command()) return await_held_threads(t);
    if (await_planned_holds(t, block)) return true;
    if (!block->is_spin_place || !counts_spins()) return false;
    visit_spin_place(t, block);
    return true;
}

/* Called when the thread stands at a spin place, and its process has lost that breakpoint. */
static Visit pass_spin_place(Thread *t, Block *block) {
    if (!counts_spins()) return PASSED_BLOCK;
    bool sleeps = visit_spin_place(t, block);
    if (sleeps || step_instruction(t)) rearm(block);
    return sleeps ? HELD_AT_BLOCK : PASSED_BLOCK;
}

/* Called at a SIGTRAP. Unless the result is NO_BLOCK, the program must not receive the signal. */
Visit visit_block(Thread *t) {
    if (!t->process->code) return NO_BLOCK;
    u64 address = get_pc(t->tid) - BREAKPOINT_ADVANCE;
    Block *block = block_at(t->process, address);
    if (!block) return NO_BLOCK;
    const Entry *entry = entry_of(block);
    size_t pause_bytes = entry->traits & PAUSE ? pause_size(entry->code) : 0;
    if (pause_bytes && replace_opcode(t, address, entry, BREAKPOINT, BREAKPOINT) && counts_pause(t, block)) {
        count_visit(block);
        set_pc(t->tid, address + pause_bytes);
        return is_delayed(t, SPINNING_IDLY) ? HELD_AT_BLOCK : PASSED_BLOCK;
    }
    bool is_emulated = entry->traits & EMULATED;
    if (!replace_opcode(t, address, entry, BREAKPOINT, is_emulated ? BREAKPOINT : opcode_at(entry->code)))
        return NO_BLOCK;
    if (is_emulated) {
        count_visit(block);
        if (emulate_replaced(t, address, entry->code) != READ_COUNTER) return PASSED_BLOCK;
        shared->budget--;
        return shared->budget < 0 ? HELD_AT_BLOCK : PASSED_BLOCK; /* A loop that polls it must let others run. */
    }
    set_pc(t->tid, address);
    if (block->is_spin_place && !(entry->traits & PAUSE)) return pass_spin_place(t, block);
    if (is_command() && !(entry->traits & PAUSE)) return visit_planned_block(t, block) ? HELD_AT_BLOCK : PASSED_BLOCK;
    if (!block->disarmed) { /* Otherwise another process was first. */
        block->disarmed = true;
        count_visit(block);
        queue_block(block);
        /* The nodes start alike, and each would stop here. Later, the block may hold a thread of each of them. */
        if (!has_preemption_started()) set_armed(block, false, t->process);
    }
    return preempt(t, block) ? HELD_AT_BLOCK : PASSED_BLOCK;
}

/* Restore the program's own code in a copy of its memory. */
void hide_breakpoints(const Process *process, u64 address, void *data, size_t size) {
    unsigned char *bytes = data;
    for (size_t i = -address % sizeof(Opcode); i + sizeof(Opcode) <= size; i += sizeof(Opcode)) {
        const Block *block = opcode_at(bytes + i) == BREAKPOINT ? block_at(process, address + i) : NULL;
        if (block) put_opcode(bytes + i, opcode_at(entry_of(block)->code));
    }
}
