/* The parts of the engine that show an execution to the user. None of them changes it. */
#pragma once
#include "network.h"

/* call_log.c */
void open_call_log(void);
bool close_call_log(void);
void log_call_entry(const Thread *t);
void log_written(const void *data, size_t size);
void log_call(const Thread *t, const Call *call, long result);

/* capture.c */
typedef struct {
    int node;
    Address address;
} Party;
void open_capture(void);
bool close_capture(void);
void print_address(FILE *out, Address address);
u64 log_sent(const char *kind, Party from, Party to, const void *data, size_t size);
u64 log_segment(const char *kind, const Socket *from, const Socket *to, const void *data, size_t size);
void log_fate(u64 message, bool arrived);
void log_connection(const Socket *client, const Socket *server);
int peer_node(const Socket *socket);

/* inspector.c */
bool should_retry(long result);
double history_seconds(void);

/* core.c */
#define AUXILIARY_BYTES 1024
size_t read_auxiliary_vector(pid_t pid, void *vector);
void write_core(const Thread *leader, int out);
