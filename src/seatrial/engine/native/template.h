/* The start of a run from a template of the harness. */
#pragma once
#include "engine.h"

/* Besides those of users and PIDs. */
#define OWN_NAMESPACES (CLONE_NEWNS | CLONE_NEWNET | CLONE_NEWUTS | CLONE_NEWIPC)
#define NEW_ROOT "/tmp" /* Where the sandbox is mounted, outside it. */
#define TRACED_EVENTS                                                                                                  \
    (PTRACE_O_TRACESECCOMP | PTRACE_O_TRACECLONE | PTRACE_O_TRACEFORK | PTRACE_O_TRACEVFORK | PTRACE_O_TRACEEXEC |     \
     PTRACE_O_TRACESYSGOOD | PTRACE_O_EXITKILL)

/* In the engine of the template */
void skip_to_harness_pid(void);
bool keep_capabilities(void);
Handler park_template;

/* In the engine of a run */
void join_template(void);
void copy_template(pid_t engine);
void adopt_copy(void);

/* launch.c */
void map_vdso(Thread *t);
