/* The system call with which the harness injects faults. control.py is its other side. */
#pragma once
#include <stdint.h>

#define SYS_control 1000 /* Its number in the engine and in stored runs. */

/* The number that callers use. A container's seccomp profile can allow only calls that have a name, so the request
 * borrows that of a call which Linux has not implemented since 3.1. */
#define SYS_control_by_name SYS_nfsservctl

enum {
    ELAPSED,
    SET_STALLS,
    SET_NEXT_NODE,
    SKEW_CLOCK,
    CLOCK_READS,
    SET_DISK_DIRECTORY,
    SET_DISK,
    DISK_COUNT,
    SET_LINK,
    LINK_COUNT,
    RESET_CONNECTIONS,
    TRACK_WRITES,
    TAKE_UNSYNCED,
    BEGIN_RECORDING,
    SEPARATE_HOSTS,
    ADD_RULE,
    HELD_CALL,
    REMOVE_RULE,
    ARM_SITES,
    HELD_SITE,
    RELEASE_SITE,
    SET_BLOCK_TABLES,
    START_PREEMPTION,
    WATCH_CUES,
    FORWARD,
    PREEMPT_DENSELY,
    PARK,
    LIST_MEMBERS,
    HAS_FOREIGN_LISTENER,
    REPORT_STACKS,
    ALLOW_HOLDS,
    OMIT_COVERAGE,
};

/* A living descendant of a subreaper, as in node_tree.py. */
typedef struct {
    int32_t pid, parent, started, is_paused, is_forked;
    char name[16];
} Member;
