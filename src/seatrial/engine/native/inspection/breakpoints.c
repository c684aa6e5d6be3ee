/* gdb's breakpoints, which replace instructions, and its watchpoints, which use the CPU's debug registers. */
#include "inspection/inspection.h"
#include "inspection/debugger.h"

#define BREAKPOINTS_MAX 1024

typedef struct {
    u64 address;
    Opcode original;
} Patch;

static int memory = -1;
static u64 breakpoints[BREAKPOINTS_MAX];
static Patch patches[BREAKPOINTS_MAX + 1];
static Watchpoint watchpoints[WATCHPOINTS_MAX];
static size_t breakpoint_count, patch_count, watchpoint_count;
static bool is_watching;

/* Begin with a new program, in which gdb sets its breakpoints again. Unlike `poke`, this file can write to code. */
void open_memory(pid_t pid) {
    char path[64];
    snprintf(path, sizeof path, "/proc/%d/mem", pid);
    close(memory);
    breakpoint_count = patch_count = watchpoint_count = 0;
    memory = open(path, O_RDWR);
    MUST(memory >= 0);
}

ssize_t read_memory(u64 address, void *data, size_t size) {
    return pread(memory, data, size, address);
}

bool add_breakpoint(u64 address) {
    unsigned char code;
    if (breakpoint_count == BREAKPOINTS_MAX || read_memory(address, &code, 1) != 1) return false;
    if (pwrite(memory, &code, 1, address) != 1) return false;
    breakpoints[breakpoint_count] = address;
    breakpoint_count++;
    return true;
}

void remove_breakpoint(u64 address) {
    for (size_t i = 0; i < breakpoint_count; i++) {
        if (breakpoints[i] != address) continue;
        breakpoint_count--;
        breakpoints[i] = breakpoints[breakpoint_count];
        return;
    }
}

/* A debug register covers an aligned piece of 1, 2, 4 or 8 bytes. */
static u64 piece_size(u64 address, u64 end) {
    u64 size = 8;
    while (address % size || size > end - address) size /= 2;
    return size;
}

bool add_watchpoint(u64 address, u64 size, bool on_reads) {
    size_t count = watchpoint_count;
    for (u64 end = address + size; address < end; address += piece_size(address, end)) {
        if (count == WATCHPOINTS_MAX) return false;
        watchpoints[count] = (Watchpoint){address, piece_size(address, end), on_reads};
        count++;
    }
    watchpoint_count = count;
    return true;
}

static void remove_piece(Watchpoint piece) {
    for (size_t i = 0; i < watchpoint_count; i++) {
        bool is_same_range = watchpoints[i].address == piece.address && watchpoints[i].size == piece.size;
        if (!is_same_range || watchpoints[i].on_reads != piece.on_reads) continue;
        watchpoint_count--;
        watchpoints[i] = watchpoints[watchpoint_count];
        return;
    }
}

void remove_watchpoint(u64 address, u64 size, bool on_reads) {
    for (u64 end = address + size; address < end; address += piece_size(address, end))
        remove_piece((Watchpoint){address, piece_size(address, end), on_reads});
}

bool is_armed_at(u64 address) {
    for (size_t i = 0; i < patch_count; i++)
        if (patches[i].address == address) return true;
    return false;
}

static void patch(u64 address) {
    static const Opcode breakpoint = BREAKPOINT_INSTRUCTION;
    Patch *next = &patches[patch_count];
    if (is_armed_at(address) || read_memory(address, &next->original, sizeof(Opcode)) != sizeof(Opcode)) return;
    next->address = address;
    if (pwrite(memory, &breakpoint, sizeof breakpoint, address) == sizeof breakpoint) patch_count++;
}

/* Activate everything for one thread. `extra` is the address of one more breakpoint, or 0. */
void arm(const Thread *t, u64 extra) {
    for (size_t i = 0; i < breakpoint_count; i++) patch(breakpoints[i]);
    if (extra) patch(extra);
    if (!watchpoint_count) return;
    if (!load_watchpoints(t->tid, watchpoints, watchpoint_count)) fail("cannot set a watchpoint: %s", strerror(errno));
    is_watching = true;
}

void disarm(const Thread *t) {
    for (size_t i = 0; i < patch_count; i++) {
        ssize_t restored = pwrite(memory, &patches[i].original, sizeof(Opcode), patches[i].address);
        (void)restored; /* This fails only if the code has been unmapped. */
    }
    patch_count = 0;
    if (is_watching) unload_watchpoints(t->tid, watchpoint_count);
    is_watching = false;
}

/* Return the address of the watchpoint that has stopped the thread, or 0. */
u64 triggered_watchpoint(const Thread *t) {
    const Watchpoint *triggered = is_watching ? find_triggered(t->tid, watchpoints, watchpoint_count) : NULL;
    return triggered ? triggered->address : 0;
}
