/* The requests of control.h. */
#include "calls/calls.h"
#include "files/files.h"
#include "guest/control.h"
#include "holds/holds.h"
#include "inspection/inspection.h"
#include "network/network.h"
#include "sandbox/sandbox.h"

static long control_link(u64 request, int from, const u64 *args) {
    if (args[0] >= NODES) return -EINVAL;
    int to = args[0];
    if (request == SET_LINK) return set_link(from, to, args[1], args[2]);
    if (request == LINK_COUNT)
        return args[1] < LINK_COUNTERS ? (long)link_between(from, to)->counters[args[1]] : -EINVAL;
    reset_connections(from, to);
    return 0;
}

static Address unpack_address(u64 packed) {
    return (Address){.ip = packed >> 16, .port = packed & UINT16_MAX};
}

/* The arguments are the request, a node, and the request's own arguments. */
long call_control(Thread *t) {
    if (is_command() && t->call.args[0] == PARK) return park_template(t);
    bool is_subreapers = t->process->is_subreaper && t->call.args[0] == LIST_MEMBERS;
    if (t->process->node && !is_subreapers) return -ENOSYS; /* For the system under test, the call does not exist. */
    if (t->call.args[1] >= NODES) return -EINVAL;
    u64 request = t->call.args[0], *args = t->call.args + 2;
    int node = t->call.args[1];
    switch (request) {
    case ELAPSED: return NOW;
    case SET_STALLS: set_stalls(args[0], args[1]); return 0;
    case SET_NEXT_NODE: t->next_node = node; return 0;
    case SKEW_CLOCK:
        if ((int64_t)args[1] <= -(int64_t)MILLION) return -EINVAL;
        skew_clock(node, args[0], args[1]);
        return 0;
    case CLOCK_READS: return clock_reads(node);
    case SET_DISK_DIRECTORY: return set_disk_directory(t, node, args[0]);
    case SET_DISK: return set_disk(node, args[0], args[1]);
    case DISK_COUNT: return disk_count(node, args[0]);
    case BEGIN_RECORDING: begin_recording(); return 0;
    case SEPARATE_HOSTS: separate_hosts = true; return 0;
    case TRACK_WRITES: return track_writes(node);
    case TAKE_UNSYNCED: return take_unsynced(t, node, args[0], args[1]);
    case ADD_RULE: return add_rule(t, node, args[0]);
    case HELD_CALL: return describe_held_call(t, args[0], args[1], args[2]);
    case REMOVE_RULE: return remove_rule(args[0]);
    case ARM_SITES: return arm_sites(args[0], args[1], args[2]);
    case HELD_SITE: return describe_held_site(t, args[0], args[1], args[2]);
    case RELEASE_SITE: return release_site(args[0], args[1]);
    case SET_BLOCK_TABLES: return set_table_directory(t, args[0]);
    case START_PREEMPTION:
        report_stacks("start");
        start_preemption();
        arm_own_code();
        return 0;
    case ALLOW_HOLDS: allow_random_holds(args[0]); return 0;
    case OMIT_COVERAGE: omits_coverage = true; return 0;
    case REPORT_STACKS: report_stacks("outage"); return 0;
    case PREEMPT_DENSELY: return preempt_densely(node, args[0], args[1]);
    case WATCH_CUES: return watch_cues(t, args[0]);
    case FORWARD: add_forwarding(unpack_address(args[0]), unpack_address(args[1])); return 0;
    case LIST_MEMBERS: return list_members(t, args[0], args[1], args[2]);
    case HAS_FOREIGN_LISTENER: return has_foreign_listener(node, unpack_address(args[0]));
    case PARK: return park_template(t);
    case SET_LINK:
    case LINK_COUNT:
    case RESET_CONNECTIONS: return control_link(request, node, args);
    default: return -EINVAL;
    }
}
