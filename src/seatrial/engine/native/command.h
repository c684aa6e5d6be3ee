/* A run of a user's command, as opposed to a harness with its nodes.
 *
 * The command is node 1. It has the user's identity, directory and date, and its writes go to layers that are
 * discarded. Its threads are held only where the caller has planned it.
 */
#pragma once
#include "engine.h"

#define COMMAND_NODE 1
#define COMMAND_CPUS 4              /* Go runs this many goroutines at once, so three of them can be held. */
#define ETHERNET_INDEX 100          /* Some modules add devices to each namespace, which take the first numbers. */
#define ETHERNET_ADDRESS 0x0ad50002 /* 10.213.0.2 */
#define CHANGES_DIRECTORY "/seatrial/changes"
#define ERRORS_FILE "/seatrial/errors"

struct Block;
struct Program;

typedef enum { AT_BLOCK, BEFORE_CALL, AFTER_CALL, ON_LOOPBACK } Where;

typedef struct Hold {
    Where where;
    char name[32]; /* That of the call, or the hash of the program. */
    u64 offset, visit, duration;
    bool is_slow;
    const struct Block *block;
} Hold;

/* command.c */
void enter_namespaces_as_user(int namespaces);
void prepare_command(void);
bool become_command(void);
bool is_error_output(const struct stat *status);
void note_output(size_t size, bool is_error);
void note_denial(const Thread *t, long result);
void report_waiting_threads(void);

/* contacts.c */
void note_bound_port(int type, uint16_t port);
void note_contact(const Thread *t, int type, u64 address, socklen_t size);
void report_contacts(void);

/* ethernet.c */
void add_ethernet_device(void);

/* hurrying.c */
void allow_hurrying(void);
void note_end_of_turn(Thread *t);
bool await_planned_holds(Thread *t, const struct Block *pause);
bool advance_without_waiting(void);

/* layers.c */
bool mount_layer(int lower, const char *path, size_t number);
bool is_in_layer(const struct stat *status);

/* spin_places.c */
bool add_spin_place(const char *text);
void mark_spin_places(struct Program *program, u64 hash);
bool counts_spins(void);
bool has_spun_enough(Thread *t, const struct Block *block);
bool visit_spin_place(Thread *t, const struct Block *block);
const struct Block *better_spin_place(const struct Block *best, const struct Block *other);
_Noreturn void abandon_for_spin_place(const struct Block *block);
void report_spins(void);

/* stand_ins.c */
bool make_stand_ins(int lower, const char *path, const char *copies);

/* planned_holds.c */
bool add_planned_hold(const char *text);
void plan_blocks(struct Program *program, u64 hash);
void wake_dormant_blocks(const Thread *t);
bool visit_planned_block(Thread *t, struct Block *block);
bool hold_at_call(Thread *t, bool has_returned);
u64 delay_on_loopback(void);
bool may_await_another(const Thread *t);
bool is_any_thread_held(void);
_Noreturn void abandon_for_polling(void);
void stop_at_chosen_hold(void);
void report_visits(void);

/* unscheduled.c */
_Noreturn void run_unscheduled(void);
