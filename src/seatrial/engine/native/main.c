/* The engine runs a tree of unmodified Linux processes so that one seed always gives the same execution.
 *
 * 1. At most one traced thread runs at a time. All others are in a ptrace stop.
 * 2. Real time can end a run, but it never changes one.
 * 3. The engine signals only processes that it started. It is the first process of a PID namespace, so the kernel ends
 *    the others however the engine exits.
 *
 * This file reads the command line. execution.py is its only caller, and describes the options.
 */
#include "holds/holds.h"
#include "inspection/inspection.h"
#include "sandbox/sandbox.h"

#include <getopt.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/un.h>

#define ENGINES_PER_CORE_MAX 64

Options options = {.until = NEVER, .branch_at = NEVER, .spin_seconds = 60};
volatile sig_atomic_t stop_requested;

static _Noreturn void usage(void) {
    fputs("usage: engine --report FILE [OPTION]... -- PROGRAM [ARGUMENT]...\n", stderr);
    exit(2);
}

static u64 number(const char *text) {
    char *end;
    errno = 0;
    u64 value = strtoull(text, &end, 10);
    if (errno || end == text || *end) usage();
    return value;
}

static void add_share(char *path) {
    options.shares[options.share_count] = path;
    options.sources[options.share_count] = path;
    options.share_count++;
}

static void add_layer(char *path) {
    options.is_layer[options.share_count] = true;
    add_share(path);
}

static void add_hold(const char *text) {
    if (!add_planned_hold(text)) usage();
}

static void add_ranking(const char *text) {
    if (!set_ranking(text)) usage();
}

static void add_place_of_spin(const char *text) {
    if (!add_spin_place(text)) usage();
}

/* Take the previous share from another path of the host. */
static void set_source(char *path) {
    if (!options.share_count) usage();
    options.sources[options.share_count - 1] = path;
}

static void parse(int argc, char **argv) {
    static const struct option known[] = {
        {"seed", 1, NULL, 's'},
        {"until_ns", 1, NULL, 'u'},
        {"branch_ns", 1, NULL, 'b'},
        {"branch_seed", 1, NULL, 'B'},
        {"trace", 1, NULL, 't'},
        {"trace_from_ns", 1, NULL, 'T'},
        {"trace_origin_ns", 1, NULL, 'O'},
        {"spin_s", 1, NULL, 'S'},
        {"restless_calls", 1, NULL, 'R'},
        {"lag_s", 1, NULL, 'L'},
        {"report", 1, NULL, 'r'},
        {"files_in", 1, NULL, 'i'},
        {"files_out", 1, NULL, 'e'},
        {"share", 1, NULL, 'h'},
        {"source", 1, NULL, 'H'},
        {"flow", 1, NULL, 'w'},
        {"flow_from_ns", 1, NULL, 'x'},
        {"flow_process", 1, NULL, 'y'},
        {"flow_buffer", 1, NULL, 'z'},
        {"capture", 1, NULL, 'c'},
        {"capture_bytes", 1, NULL, 'C'},
        {"inspector", 1, NULL, 'I'},
        {"disassembler", 1, NULL, 'D'},
        {"parking", 1, NULL, 'p'},
        {"template", 1, NULL, 'P'},
        {"directory", 1, NULL, 'd'},
        {"program", 1, NULL, 'g'},
        {"tables", 1, NULL, 'a'},
        {"date_ns", 1, NULL, 'A'},
        {"user", 1, NULL, 'U'},
        {"group", 1, NULL, 'G'},
        {"surveys", 1, NULL, 'v'},
        {"stop_at_hold", 1, NULL, 'k'},
        {"is_unscheduled", 1, NULL, 'n'},
        {"ends_at_deadlock", 1, NULL, 'K'},
        {"omits_paths", 1, NULL, 'm'},
        {"work_max_ns", 1, NULL, 'W'},
        {"polling_max_ns", 1, NULL, 'X'},
        {"finds_spins", 1, NULL, 'f'},
        {"spin_place", 1, NULL, 'q'},
        {"hold", 1, NULL, 'o'},
        {"ranking", 1, NULL, 'j'},
        {"subtest", 1, NULL, 'J'},
        {"start_ns", 1, NULL, 'Y'},
        {"selection", 1, NULL, 'E'},
        {"layer", 1, NULL, 'l'},
        {"stand_in", 1, NULL, 'N'},
        {"known_hash", 1, NULL, 'F'},
        {NULL, 0, NULL, 0},
    };
    options.shares = resize(NULL, argc, sizeof *options.shares);
    options.sources = resize(NULL, argc, sizeof *options.sources);
    options.stand_ins = resize(NULL, argc, sizeof *options.stand_ins);
    options.known_hashes = resize(NULL, argc, sizeof *options.known_hashes);
    options.is_layer = allocate(argc * sizeof *options.is_layer);
    for (;;) {
        int option = getopt_long(argc, argv, "+", known, NULL);
        if (option == -1) break;
        switch (option) {
        case 's': options.seed = number(optarg); break;
        case 'u': options.until = number(optarg); break;
        case 'b': options.branch_at = number(optarg); break;
        case 'B': options.branch_seed = number(optarg); break;
        case 't': options.trace = optarg; break;
        case 'T': options.trace_from = number(optarg); break;
        case 'O': options.trace_origin = number(optarg); break;
        case 'S': options.spin_seconds = number(optarg); break;
        case 'R': options.restless_calls = number(optarg); break;
        case 'L': options.lag_seconds = number(optarg); break;
        case 'r': options.report = optarg; break;
        case 'i': options.import = optarg; break;
        case 'e': options.export = optarg; break;
        case 'h': add_share(optarg); break;
        case 'H': set_source(optarg); break;
        case 'w': options.flow = optarg; break;
        case 'x': options.flow_from = number(optarg); break;
        case 'y': options.flow_process = number(optarg); break;
        case 'z': options.flow_buffer = number(optarg); break;
        case 'c': options.capture = optarg; break;
        case 'C': options.capture_bytes = number(optarg); break;
        case 'I': options.inspector = number(optarg); break;
        case 'D': options.disassembler = number(optarg); break;
        case 'p': options.parking = number(optarg); break;
        case 'P': options.template = number(optarg); break;
        case 'd': options.directory = optarg; break;
        case 'g': options.program = optarg; break;
        case 'a': options.tables = optarg; break;
        case 'A': options.date = number(optarg); break;
        case 'U': options.user = number(optarg); break;
        case 'G': options.group = number(optarg); break;
        case 'v': options.surveys = number(optarg); break;
        case 'k': options.stop_at_hold = number(optarg); break;
        case 'n': options.is_unscheduled = number(optarg); break;
        case 'K': options.ends_at_deadlock = number(optarg); break;
        case 'm': options.omits_paths = number(optarg); break;
        case 'W': options.work_max = number(optarg); break;
        case 'X': options.polling_max = number(optarg); break;
        case 'f': options.finds_spins = number(optarg); break;
        case 'q': add_place_of_spin(optarg); break;
        case 'o': add_hold(optarg); break;
        case 'j': add_ranking(optarg); break;
        case 'J': options.subtest = optarg; break;
        case 'Y': options.start = number(optarg); break;
        case 'E': options.selection = optarg; break;
        case 'l': add_layer(optarg); break;
        case 'N': options.stand_ins[options.stand_in_count++] = optarg; break;
        case 'F': options.known_hashes[options.known_hash_count++] = optarg; break;
        default: usage();
        }
    }
    if (optind == argc || !options.report) usage();
    options.command = argv + optind;
    options.mode = options.directory ? COMMAND_MODE : TRIAL_MODE;
    if (!options.program) options.program = options.command[0];
}

/* Take one of a core's places, unless another engine has it. The place is an abstract socket name, which the kernel
 * releases when the engine ends. */
static bool claim_place(int claim, int core, int place) {
    struct sockaddr_un name = {.sun_family = AF_UNIX};
    snprintf(name.sun_path + 1, sizeof name.sun_path - 1, "seatrial-exact-core-%d-%d", core, place);
    return bind(claim, (struct sockaddr *)&name, sizeof name) == 0;
}

/* Only one thread runs at a time, and a wake-up on another core costs much more than one on the same core. The kernel
 * cannot move a pinned run, so it takes the core with the fewest engines. If that fails, it runs unpinned. */
static void stay_on_one_core(void) {
    cpu_set_t cores;
    int first = sched_getcpu(), claim = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (first < 0 || claim < 0 || sched_getaffinity(0, sizeof cores, &cores)) return;
    for (int i = 0; i < CPU_SETSIZE * ENGINES_PER_CORE_MAX; i++) {
        int core = (first + i) % CPU_SETSIZE;
        if (!CPU_ISSET(core, &cores) || !claim_place(claim, core, i / CPU_SETSIZE)) continue;
        CPU_ZERO(&cores);
        CPU_SET(core, &cores);
        sched_setaffinity(0, sizeof cores, &cores);
        if (options.parking) close(claim); /* A template soon stops, and leaves the core to its copies. */
        return;
    }
}

static void end_failed_run(void) {
    finish("failed", 0);
}

int main(int argc, char **argv) {
    parse(argc, argv);
    open_report(options.report, end_failed_run);
    open_call_log();
    open_capture();
    open_flow();
    seed_streams(options.seed);
    if (!options.is_unscheduled) stay_on_one_core();
    enter_sandbox();
    if (is_command()) prepare_command();
    if (options.is_unscheduled) run_unscheduled();
    signal(SIGPIPE, SIG_IGN);
    if (options.template) adopt_copy();
    else launch();
    configure_own_cpu();
    start_watchdog();
    schedule();
}
