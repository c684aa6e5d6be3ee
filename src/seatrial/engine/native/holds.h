/* Stopping a node's thread before one of its calls: by a rule for file operations, or at a rarely reached site. */
#pragma once
#include "engine.h"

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
