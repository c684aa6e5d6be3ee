/* The namespaces and the file system of a run, and the start of its programs. */
#pragma once
#include "threads/threads.h"

#define WORK_DIRECTORY "/seatrial/run"
#define VDSO_FILE "/seatrial/vdso"
#define PRELOAD_FILE "/seatrial/preload.so"
#define JVM_AGENT_FILE "/seatrial/jvm.so"
#define SUBREAPER_FILE "/seatrial/subreaper"
#define OUTPUT_FILE "/seatrial/output"

#define COMMAND_NODE 1
#define COMMAND_CPUS 4
#define CHANGES_DIRECTORY "/seatrial/changes"
#define ERRORS_FILE "/seatrial/errors"
#define SELECTION_FILE "/seatrial/selection"

/* Besides those of users and PIDs. */
#define OWN_NAMESPACES (CLONE_NEWNS | CLONE_NEWNET | CLONE_NEWUTS | CLONE_NEWIPC)
#define NEW_ROOT "/tmp" /* Where the sandbox is mounted, outside it. */
#define TRACED_EVENTS                                                                                                  \
    (PTRACE_O_TRACESECCOMP | PTRACE_O_TRACECLONE | PTRACE_O_TRACEFORK | PTRACE_O_TRACEVFORK | PTRACE_O_TRACEEXEC |     \
     PTRACE_O_TRACESYSGOOD | PTRACE_O_EXITKILL)

/* sandbox.c, layers.c and copy.c */
extern dev_t private_device, proc_device;
extern ino_t output_inode;
bool is_private(const struct stat *status);
void require(bool ok, const char *action);
void enter_sandbox(void);
bool export_files(void);
bool copy_content(int from, int to);
bool copy_link(int from, int to, const char *name);
bool copy_tree(int from, int to);
bool mount_layer(int lower, const char *path, size_t number);
bool is_in_layer(const struct stat *status);

/* stand_ins.c */
bool make_stand_ins(int lower, const char *path, const char *copies);

/* command.c */
void enter_namespaces_as_user(int namespaces);
void prepare_command(void);
bool become_command(void);
bool is_error_output(const struct stat *status);
void note_output(size_t size, bool is_error);
void note_denial(const Thread *t, long result);
void report_waiting_threads(void);

/* unscheduled.c */
_Noreturn void run_unscheduled(void);

/* launch.c */
void launch(void);
void prepare_image(Thread *t);
long inject(Thread *t, long number, u64 a, u64 b, u64 c, u64 d, u64 e, u64 f);
void map_vdso(Thread *t);

/* layout.c */
#define LARGE_MAPPING (2ul << 20)
typedef struct {
    u64 start, end, offset;
    char access[8], name[PATH_BYTES];
} Mapping;
FILE *open_of_process(pid_t pid, const char *name);
bool next_mapping(FILE *maps, Mapping *mapping);
void place_mapping(const Thread *t, Regs *regs);
void rewrite_stack(Thread *t);

/* template.c, in the engine of the template */
void skip_to_harness_pid(void);
bool keep_capabilities(void);
Handler park_template;

/* template.c, in the engine of a run */
void join_template(void);
void copy_template(pid_t engine);
void adopt_copy(void);
u64 pass_text(const char *text);

/* command_template.c */
void prepare_command_template(Thread *t);
const char *directory_of_copy(const Thread *t);
void adopt_command(Thread *t);
