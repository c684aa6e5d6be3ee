/* Keeps the engine's duplicates of recently used descriptors, because making one takes three system calls.
 *
 * A duplicate keeps its file open, so it is forgotten before the process's own descriptor can be closed.
 */
#include "threads/threads.h"

#define SLOTS 512
#define SLOTS_PER_PID 97

typedef struct {
    const Process *process; /* NULL if the slot is free. */
    unsigned number;        /* The process's descriptor. */
    int fd;                 /* The engine's. */
} Slot;

typedef struct {
    unsigned users; /* Its slot counts as one. */
    struct stat status;
} Duplicate;

static Slot slots[SLOTS];
static Duplicate *duplicates; /* By the engine's descriptor. */
static size_t capacity;

/* Start to count the users of one of the engine's descriptors. The caller is the first. */
int adopt_duplicate(int fd) {
    if ((size_t)fd >= capacity) {
        capacity = 2 * (fd + 1);
        duplicates = resize(duplicates, capacity, sizeof *duplicates);
    }
    duplicates[fd].users = 1;
    MUST(!fstat(fd, &duplicates[fd].status));
    return fd;
}

void release_duplicate(int fd) {
    if (fd < 0) return;
    duplicates[fd].users--;
    if (!duplicates[fd].users) close(fd);
}

static void clear_slot(Slot *slot) {
    if (slot->process) release_duplicate(slot->fd);
    slot->process = NULL;
}

/* Like `borrow`, but the result is shared. Pass it to `release_duplicate`, and never to `close`. */
int use_duplicate(const Thread *t, unsigned number) {
    if (number > INT32_MAX) return -1; /* The lists of poll have many unused entries. */
    Slot *slot = &slots[((unsigned)t->process->pid * SLOTS_PER_PID + number) % SLOTS];
    if (slot->process != t->process || slot->number != number) {
        int fd = borrow(t, number);
        if (fd < 0) return -1;
        clear_slot(slot);
        *slot = (Slot){t->process, number, adopt_duplicate(fd)};
    }
    duplicates[slot->fd].users++;
    return slot->fd;
}

/* Only the file's type and identity are current. */
struct stat status_of_duplicate(int fd) {
    return duplicates[fd].status;
}

void forget_duplicates(const Process *process) {
    for (Slot *slot = slots; slot < slots + SLOTS; slot++)
        if (slot->process == process) clear_slot(slot);
}

/* Processes can share their table of descriptors, so this applies to all of them. */
static void forget_numbers(unsigned first, unsigned last) {
    for (Slot *slot = slots; slot < slots + SLOTS; slot++)
        if (first <= slot->number && slot->number <= last) clear_slot(slot);
}

/* Called before the kernel executes a call with these first two arguments. */
void forget_closed_duplicates(const Thread *t, long call, unsigned first, unsigned second) {
    switch (call) {
    case SYS_close: forget_numbers(first, first); break;
    case SYS_dup2:
    case SYS_dup3: forget_numbers(second, second); break;
    case SYS_close_range: forget_numbers(first, second); break;
    case SYS_execve:
    case SYS_execveat:
    case SYS_exit_group: forget_duplicates(t->process); break;
    }
}
