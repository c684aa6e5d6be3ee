/* With --follow_node, reports the blocks of its own code that a node runs in each millisecond.
 *
 * These breakpoints are in addition to those of blocks.c, and hold no thread, so the execution stays the same.
 */
#include "blocks.h"

#define SLICE_NS MILLISECOND
#define VISITS_MAX 1000000

typedef struct {
    u64 image, address;
    const Entry *entry;
    bool is_armed;
} Watch;

static Map watches; /* By image and address. The address 0 marks an image that has been armed. */
static Watch **passed;
static size_t passed_count, passed_capacity, visits;
static u64 next_slice;

/* Identifies a process, until it starts another program. */
static u64 image_of(const Process *process) {
    return mix(process->pid, process->exec_time);
}

static void arm(const Thread *t, Watch *watch) {
    watch->is_armed |= replace_byte(t, watch->address, watch->entry, *watch->entry->code, INT3);
}

static void arm_image(const Thread *t, u64 image) {
    for (const Code *code = t->process->code; code; code = code->next) {
        const Entry *entries = code->program->table->entries;
        for (const Entry *entry = entries; entry < entries + code->program->count; entry++) {
            u64 address = code->start + entry->offset - code->offset;
            if (!(entry->traits & OWN_CODE) || code_at(t->process, address) != code) continue;
            Watch *watch = allocate(sizeof *watch);
            *watch = (Watch){image, address, entry, false};
            map_put(&watches, image, address, watch);
            arm(t, watch);
        }
    }
    map_put(&watches, image, 0, &watches);
}

/* Called before each turn of a thread. */
void follow_code(const Thread *t) {
    if (!options.follow_node || (u64)t->process->node != options.follow_node || NOW < options.follow_from) return;
    if (NOW > options.follow_until) return;
    u64 image = image_of(t->process);
    if (!map_get(&watches, image, 0)) arm_image(t, image);
    if (NOW < next_slice || visits > VISITS_MAX) return;
    next_slice = NOW + SLICE_NS;
    size_t kept = 0;
    for (size_t i = 0; i < passed_count; i++) {
        if (passed[i]->image == image) arm(t, passed[i]);
        else passed[kept++] = passed[i];
    }
    passed_count = kept;
}

/* Called when blocks.c wants its own breakpoint at an address. */
void hand_over_breakpoint(const Process *process, u64 address) {
    Watch *watch = map_get(&watches, image_of(process), address);
    if (watch) watch->is_armed = false;
}

/* Called at each breakpoint. Return whether only this file has wanted it. */
bool note_visit(const Process *process, const Block *block, u64 address) {
    Watch *watch = map_get(&watches, image_of(process), address);
    if (!watch) return false;
    if (NOW <= options.follow_until) report("visit %d %u %lu", block->program->number, watch->entry->offset, NOW);
    visits++;
    if (passed_count == passed_capacity) passed = resize(passed, passed_capacity += 1024, sizeof *passed);
    passed[passed_count++] = watch;
    bool was_armed = watch->is_armed;
    watch->is_armed = false;
    return was_armed;
}
