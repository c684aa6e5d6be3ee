/* The parts of the engine that let an execution repeat on another host, and that prove it did. */
#pragma once
#include "engine.h"

#define LARGE_MAPPING (2ul << 20)

/* paths.c */
void note_path(const char *use, const char *path);
void note_program(const char *path);
void note_paths_of_call(const Thread *t);

/* layout.c */
typedef struct {
    u64 start, end, offset;
    char access[8], name[PATH_BYTES];
} Mapping;
FILE *open_of_process(pid_t pid, const char *name);
bool next_mapping(FILE *maps, Mapping *mapping);
void place_mapping(const Thread *t, Regs *regs);
void rewrite_stack(Thread *t);

/* arguments.c */
const char *signature_of(const Call *call);
void digest_arguments(const Thread *t);

/* netlink.c */
bool is_netlink(int fd);
long receive_netlink(int fd, ino_t inode, void *data, size_t size, int flags);
long give_kernel_address(const Thread *t, u64 address, u64 size_address);

/* final_files.c */
void digest_final_files(void);
