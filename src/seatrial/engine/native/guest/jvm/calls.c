/* Keeps each thread's calls in the project's code where the engine can read them. It cannot unwind a JVM's stack. */
#include "guest/jvm/agent.h"

#define FRAMES_MAX 128
#define KNOWN_METHODS 16381

typedef struct {
    MethodId id;
    const Function *function; /* It is NULL for a method of a library. */
    bool takes_lock;
} KnownMethod;

__thread Calls calls;

/* Called before a thread first changes its calls. */
void publish_calls(void) {
    static __thread bool is_published;
    if (!is_published) announce_calls(&calls);
    is_published = true;
}

static KnownMethod describe(MethodId id) {
    KnownMethod method = {.id = id};
    Object owner;
    char *name = NULL, *signature = NULL;
    if (!GetMethodName(id, &name, NULL, NULL) && !GetMethodDeclaringClass(id, &owner) &&
        !GetClassSignature(owner, &signature, NULL)) {
        const Class *class = find_class(signature);
        method.function = class ? new_function(class, name) : NULL;
        method.takes_lock = strstr(signature, "java/util/concurrent/locks/") && !strncmp(name, "lock", strlen("lock"));
    }
    Deallocate(name);
    Deallocate(signature);
    return method;
}

static KnownMethod find_method(MethodId id) {
    static KnownMethod known[KNOWN_METHODS];
    KnownMethod *slot = &known[(uintptr_t)id % KNOWN_METHODS];
    if (slot->id != id) *slot = describe(id);
    return *slot;
}

static int line_of(const FrameInfo *frame) {
    LineEntry *table, nearest = {.location = -1};
    int count;
    if (GetLineNumberTable(frame->method, &count, &table)) return 0;
    for (int i = 0; i < count; i++)
        if (table[i].location <= frame->location && table[i].location > nearest.location) nearest = table[i];
    Deallocate(table);
    return nearest.line;
}

/* Called before the thread waits. */
void note_callers(bool awaits_lock) {
    FrameInfo frames[FRAMES_MAX];
    Calls found = {.awaits_lock = awaits_lock};
    int count;
    if (GetStackTrace(NULL, 0, FRAMES_MAX, frames, &count)) return;
    if (awaits_lock && count && frames[0].location > 0) frames[0].location--; /* It is already past `monitorenter`. */
    for (int i = 0; i < count && found.count < CALLS_MAX; i++) {
        KnownMethod method = find_method(frames[i].method);
        found.awaits_lock |= method.takes_lock && !found.count;
        if (method.function) found.lines[found.count++] = (SourceLine){method.function, line_of(&frames[i])};
    }
    publish_calls();
    calls = found;
}

/* Called when the thread goes on. Until its next line, it is still at the innermost one. */
void forget_callers(void) {
    calls.count = calls.count > 0;
    calls.awaits_lock = false;
}

bool is_called_from(int depth, const char *method) {
    FrameInfo frame;
    int count = 0;
    char *name;
    if (GetStackTrace(NULL, depth, 1, &frame, &count) || !count || GetMethodName(frame.method, &name, NULL, NULL))
        return false;
    bool is_equal = !strcmp(name, method);
    Deallocate(name);
    return is_equal;
}
