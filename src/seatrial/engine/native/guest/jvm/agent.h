/* The parts of the agent for JVMs (guest/jvm.c). It uses the C library that the JVM has loaded.
 *
 * The engine runs one thread at a time, and switches only in system calls, so the agent needs no locks.
 */
#pragma once
#define _GNU_SOURCE
#include "guest/jvm/interfaces.h"
#include "guest/lines.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define EXPORTED __attribute__((visibility("default")))
#define HOOK_CLASS "java/lang/SeatrialLines" /* Every class loader and every module can see this package. */

/* Bytes that are read in order. A read beyond the end gives 0, and marks the reader as broken. */
typedef struct {
    const uint8_t *at, *end;
    bool is_broken;
} Reader;

typedef struct {
    uint8_t *bytes;
    size_t size, capacity;
} Buffer;

/* A class file that is being rewritten. */
typedef struct {
    const char *name, *file; /* The file's path starts at its source root. */
    const uint8_t **constants;
    unsigned old_count, count; /* The numbers of the first constant after the original ones, and after all. */
    Buffer new_constants;
    unsigned hook; /* The constant of the method that visits a line. */
} Class;

/* bytes.c */
uint32_t take(Reader *reader, int size);
Reader take_part(Reader *reader, size_t size);
void put(Buffer *buffer, uint64_t value, int size);
void put_bytes(Buffer *buffer, const void *bytes, size_t size);
void put_rest(Buffer *buffer, Reader reader);
void put_at(Buffer *buffer, size_t offset, uint64_t value, int size);

/* classes.c */
bool is_text(const Class *class, unsigned constant, const char *text);
unsigned add_address(Class *class, const void *address);
const Function *new_function(const Class *class, const char *method);
const Class *find_class(const char *signature);
bool rewrite_class(const char *name, Reader input, Buffer *output);

/* code.c */
bool rewrite_code(Class *class, const Function *function, Reader input, Buffer *output);

/* calls.c */
extern __thread Calls calls;
void publish_calls(void);
void note_callers(bool awaits_lock);
void forget_callers(void);
bool is_called_from(int depth, const char *method);
