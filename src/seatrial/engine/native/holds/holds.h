/* The decisions to hold a thread while the others run on.
 *
 * Both kinds of run use the breakpoints of blocks.c. A trial holds a thread at random blocks (preemption.c), by a rule
 * for file operations (call_rules.c), or at a rarely reached site (sites.c). A command follows planned_holds.c.
 */
#pragma once
#include "threads/threads.h"

/* These four definitions are those of blocks/tables.py. */
enum { NEAR_SYNC = 1, OWN_CODE = 2, EMULATED = 4, PAUSE = 8, STARTS_GOROUTINE = 16, PYTHON_LOCK = 32 };

typedef struct {
    uint32_t offset, traits; /* The offset is in the file. */
    unsigned char code[8];
} Entry;

enum { NO_SPARE_THREADS, THREADS_OF_GO, THREAD_OF_RUST_TESTS };

typedef struct {
    char runtime[15]; /* The name of the language, if the program is an interpreter. */
    uint8_t spare_threads;
    Entry entries[];
} Table;

typedef struct Block {
    struct Program *program;
    uint32_t visits;     /* Each arming adds at most one. */
    uint32_t last_visit; /* In a command, the block loses its breakpoint for good at this visit. */
    bool disarmed;
    bool is_spin_place;
    bool stalls_others; /* Another thread has spun while one was held here. */
} Block;

typedef struct Program {
    struct Program *next;
    int number;
    const Table *table;
    Block *blocks; /* One for each entry. */
    size_t count;
    bool is_announced;
    bool is_installed; /* This and the next are set only for a command. */
    char name[17];     /* The hash of its file. */
} Program;

/* A mapping of a program. A list is never changed, so a child shares its parent's. The newest mapping is first. */
typedef struct Code {
    const struct Code *next;
    u64 start, end, offset;
    Program *program;
} Code;

static inline const Entry *entry_of(const Block *block) {
    return &block->program->table->entries[block - block->program->blocks];
}

static inline bool runs_go(const Process *process) {
    return process->image && process->image->table->spare_threads == THREADS_OF_GO;
}

typedef enum { AT_BLOCK, BEFORE_CALL, AFTER_CALL, ON_LOOPBACK, AT_LINE } Where;

typedef struct {
    Where where;
    char name[32]; /* That of the call, the hash of the program, or "line". */
    u64 offset;    /* That of the block, the key of the line or of the call's object, or 0 for any object. */
} Place;

typedef struct Hold {
    Place place;
    u64 visit, duration;
    u64 rank; /* If no thread can run, the hold of the highest rank ends. It is 0 unless a ranking has drawn it. */
    size_t number;
    bool is_slow;
} Hold;

/* block_tables.c */
extern bool omits_coverage;
extern Program *programs;
long set_table_directory(const Thread *t, u64 address);
bool has_tables(void);
Program *find_program(int file, const char *path);

/* blocks.c */
typedef enum { NO_BLOCK, PASSED_BLOCK, HELD_AT_BLOCK } Visit;
void instrument_image(Thread *t);
void instrument_mapping(Thread *t, u64 start);
void remove_breakpoints(const Thread *t);
Block *block_with_offset(Program *program, u64 offset);
Block *block_at(const Process *process, u64 address);
const Code *code_at(const Process *process, u64 address);
const Block *own_block_at(const Process *process, u64 address);
void rearm(Block *block);
void omit_needless_blocks(Program *program);
void arm_own_code(void);
Visit visit_block(Thread *t);
void hide_breakpoints(const Process *process, u64 address, void *data, size_t size);

/* preemption.c */
void start_preemption(void);
long preempt_densely(int node, u64 rarity, u64 longest);
void preempt_call(Thread *t);
void choose_blocks(const Thread *t);
void arm_by_key(uint32_t key);
bool has_preemption_started(void);
void queue_block(Block *block);
bool preempt(Thread *t, Block *block);
void arm_pauses(void);
bool await_held_threads(Thread *t);
void end_preemptions(int node);

/* file_operations.c */
typedef struct {
    const char *kind; /* "write", "sync", "create", "rename", "unlink", "truncate", "mkdir", "link" and a few others */
    bool writes, syncs;
    char path[PATH_BYTES], target[PATH_BYTES];
} FileOperation;
bool decode_file_operation(const Thread *t, FileOperation *operation);

/* call_rules.c */
long add_rule(const Thread *t, int node, u64 address);
long describe_held_call(const Thread *t, u64 id, u64 address, u64 size);
long remove_rule(u64 id);
void apply_rules(Thread *t);

/* sites.c */
long arm_sites(u64 nodes, u64 kind, u64 key);
long describe_held_site(const Thread *t, u64 id, u64 address, u64 size);
long release_site(u64 id, u64 delay);
bool stops_at_clock(int node);
void visit_site(Thread *t);
bool watches_code(int node);
bool hold_in_code(Thread *t, uint32_t key, uint32_t offset, bool is_chosen);
void make_template(const char *text, char *template, size_t capacity);

/* cues.c */
long watch_cues(Thread *t, u64 silence);
void cue_message(int from, int to, size_t size);
void cue_call(Thread *t);

/* planned_holds.c */
extern Hold *listed_holds;
extern size_t listed_count;
bool add_planned_hold(const char *text);
bool has_sibling(const Thread *t);
bool counts_visits_of(const Thread *t);
bool may_await_another(const Thread *t);
void note_concurrency(void);
void note_caller(const Thread *t);
const Hold *choose_hold(const Thread *t, const Place *place, u64 visit, bool is_ranked);
u64 next_planned_visit(const Place *place, u64 visit);
void begin_hold_of(Thread *t, const Hold *hold);
bool hold_at(Thread *t, const Place *place, u64 visit, bool is_ranked);
void end_hold(Thread *t);
u64 delay_on_loopback(void);
bool is_any_thread_held(void);
_Noreturn void abandon_for_polling(void);
void stop_at_chosen_hold(void);
void report_visits(void);

/* block_places.c */
void plan_blocks(Program *program, u64 hash, const char *path);
void wake_dormant_blocks(const Thread *t);
bool visit_planned_block(Thread *t, Block *block);
void report_block_visits(void);

/* subtests.c */
void follow_subtests(const Thread *t);
bool is_other_subtest_running(void);

/* call_places.c */
bool hold_at_call(Thread *t, bool has_returned);
void report_call_visits(void);

/* line_places.c */
void expect_runtime(Process *process, const char *language);
bool announces_lines(const Process *process);
void allow_lines(const Thread *t);
bool is_line_request(const Thread *t);
bool serve_line_request(Thread *t);
void report_announced_calls(const Thread *t, int count_min);
void report_line_visits(void);

/* ranks.c */
bool set_ranking(const char *text);
u64 last_ranked_visit(void);
u64 next_ranked_visit(u64 visit);
void note_expired_rank(void);
bool draw_ranked_hold(const Thread *t, const Place *place, u64 visit, Hold *hold);

/* hurrying.c */
void allow_hurrying(void);
void note_end_of_turn(Thread *t);
bool await_planned_holds(Thread *t, const Block *pause);
bool advance_without_waiting(void);

/* spin_places.c */
bool add_spin_place(const char *text);
void mark_spin_places(Program *program, u64 hash);
bool counts_spins(void);
bool has_spun_enough(Thread *t, const Block *block);
bool visit_spin_place(Thread *t, const Block *block);
const Block *better_spin_place(const Block *best, const Block *other);
_Noreturn void abandon_for_spin_place(const Block *block);
void report_spins(void);
