/* The places of a command at basic blocks. Those of its own code next to a lock or a new goroutine are ranked.
 *
 * Each visit that is counted costs a stop, so a block loses its breakpoint after the last visit that matters.
 */
#include "holds/holds.h"

#define SURVEYED_NEAR_SYNC 6
#define SURVEYED_IN_OWN_CODE 2
#define SURVEYED_BRIEFLY 3
#define SURVEYED_PYTHON_LOCKS 1000 /* Two blocks stand for all locks of the program. */

typedef enum { NO_SURVEY, SURVEY_OF_ALL, SURVEY_OF_LOCKS } Survey;

typedef struct {
    Block **blocks;
    size_t count;
} Blocks;

static Blocks dormant, visited; /* A dormant block gets its breakpoint back before the next turn that counts. */

static void append(Blocks *list, Block *block) {
    if (!(list->count & (list->count + 1))) list->blocks = resize(list->blocks, 2 * list->count + 2, sizeof block);
    list->blocks[list->count++] = block;
}

/* A tool that a test starts, such as a shell, is not its own code. */
static bool is_installed(const char *path) {
    static const char *const directories[] = {"/usr/bin/", "/usr/sbin/", "/usr/lib/", "/bin/",
                                              "/sbin/",    "/lib/",      "/lib64/"};
    for (size_t i = 0; i < LENGTH(directories); i++)
        if (!strncmp(path, directories[i], strlen(directories[i]))) return true;
    return false;
}

static uint32_t traits_of(const Program *program, const Entry *entry) {
    return program->is_installed ? entry->traits & ~(OWN_CODE | NEAR_SYNC) : entry->traits;
}

static bool is_ranked(uint32_t traits) {
    return traits & OWN_CODE && traits & (NEAR_SYNC | STARTS_GOROUTINE);
}

static uint32_t surveyed_visits(uint32_t traits) {
    if (options.surveys == NO_SURVEY) return traits & STARTS_GOROUTINE ? 1 : 0; /* It shows concurrency. */
    if (traits & PYTHON_LOCK) return SURVEYED_PYTHON_LOCKS;
    if (options.surveys == SURVEY_OF_LOCKS) return traits & (NEAR_SYNC | STARTS_GOROUTINE) ? SURVEYED_BRIEFLY : 0;
    if (traits & NEAR_SYNC) return SURVEYED_NEAR_SYNC;
    return traits & OWN_CODE ? SURVEYED_IN_OWN_CODE : 1;
}

/* Called before a program gets its first breakpoints. */
void plan_blocks(Program *program, u64 hash, const char *path) {
    snprintf(program->name, sizeof program->name, "%016lx", hash);
    program->is_installed = is_installed(path);
    for (size_t i = 0; i < program->count; i++) {
        uint32_t traits = traits_of(program, &program->table->entries[i]);
        Block *block = &program->blocks[i];
        block->last_visit = MAX(surveyed_visits(traits), is_ranked(traits) ? last_ranked_visit() : 0);
        block->disarmed = !block->last_visit && !(traits & (EMULATED | PAUSE));
    }
    for (const Hold *hold = listed_holds; hold < listed_holds + listed_count; hold++) {
        if (hold->place.where != AT_BLOCK || strcmp(hold->place.name, program->name)) continue;
        Block *block = block_with_offset(program, hold->place.offset);
        if (!block) continue;
        block->last_visit = MAX(block->last_visit, hold->visit);
        block->disarmed = false;
    }
    mark_spin_places(program, hash);
}

/* Called before each turn of a thread. */
void wake_dormant_blocks(const Thread *t) {
    if (!dormant.count || !t->process->code || !counts_visits_of(t)) return;
    while (dormant.count) rearm(dormant.blocks[--dormant.count]);
}

static void make_dormant(Block *block) {
    block->disarmed = true;
    append(&dormant, block);
}

static bool hold_at_block(Thread *t, Block *block) {
    const Entry *entry = entry_of(block);
    if (!block->visits++) append(&visited, block);
    if (entry->traits & STARTS_GOROUTINE) note_concurrency();
    Place place = {.where = AT_BLOCK, .offset = entry->offset};
    strcpy(place.name, block->program->name);
    return hold_at(t, &place, block->visits, is_ranked(traits_of(block->program, entry)));
}

/* Called when the thread stands at a block, and its process has lost that breakpoint. Return whether it is held. */
bool visit_planned_block(Thread *t, Block *block) {
    bool is_resuming = t->resumes_at == block;
    if (is_resuming) t->resumes_at = NULL;
    if (block->disarmed) return false;
    if (!is_resuming && !counts_visits_of(t)) {
        make_dormant(block);
        return false;
    }
    bool is_held = !is_resuming && hold_at_block(t, block);
    if (block->visits >= block->last_visit) block->disarmed = true;
    else if (is_held || step_instruction(t)) rearm(block);
    else make_dormant(block);
    if (is_held) t->resumes_at = t->held_at = block;
    return is_held;
}

/* A count that has reached the last visit that mattered is only a lower bound. */
void report_block_visits(void) {
    for (size_t i = 0; i < visited.count; i++) {
        const Block *block = visited.blocks[i];
        report("block_visits %d %u %u %u %d", block->program->number, entry_of(block)->offset,
               traits_of(block->program, entry_of(block)), block->visits, block->visits >= block->last_visit);
    }
}
