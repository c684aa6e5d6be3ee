/* Breakpoints on the basic blocks of the nodes' programs. They record coverage, and let a thread be held anywhere.
 *
 * 1. A breakpoint is removed when a thread reaches it, so code runs at full speed until it is armed again.
 * 2. The blocks of a program come from a table in the cache, which blocks/tables.py writes and a bundle contains.
 * 3. The harness's own processes have no breakpoints.
 * 4. Most blocks run only while a program starts. Without coverage, only those next to locks have a breakpoint then.
 *    The rest of the program's own code gets them when preemption starts.
 */
#pragma once
#include "engine.h"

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
