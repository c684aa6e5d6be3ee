/* Rules that delay, fail or hold a node's file operations. They select calls as the seccomp supervisor's rules do. */
#include "holds/holds.h"
#include "calls/calls.h"

#include <fnmatch.h>

/* The layout is that of `RULE` in holds.py. A rule without a delay and an error holds the call.
 * A rule on "short" cuts a write short, and gives its error to the next write to the same file. */
typedef struct {
    u64 nth, times, delay, error;
    char on[16], directory[PATH_BYTES], files[PATH_BYTES];
} Selector;

typedef struct Rule {
    struct Rule *next;
    Selector selector;
    int node;
    u64 id, seen, hits;
    char *held;                 /* The call at which the hold began. All later file operations of the node wait too. */
    char full_file[PATH_BYTES]; /* The file whose next write fails, after a short write. */
} Rule;

static Rule *rules;

#define EACH_RULE(rule) for (Rule *rule = rules; rule; rule = rule->next)

long add_rule(const Thread *t, int node, u64 address) {
    static u64 last_id;
    Rule rule = {.node = node};
    if (!peek(t, address, &rule.selector, sizeof rule.selector)) return -EFAULT;
    if (rule.selector.directory[PATH_BYTES - 1] || rule.selector.files[PATH_BYTES - 1]) return -ENAMETOOLONG;
    last_id++;
    rule.id = last_id;
    Rule **end = &rules;
    while (*end) end = &(*end)->next;
    *end = memcpy(allocate(sizeof rule), &rule, sizeof rule);
    return rule.id;
}

/* Store the description of the held call and return its length, which is 0 if there is none yet. */
long describe_held_call(const Thread *t, u64 id, u64 address, u64 size) {
    EACH_RULE(rule) {
        if (rule->id != id || !rule->held) continue;
        size = MIN(size, strlen(rule->held));
        return poke(t, address, rule->held, size) ? (long)size : -EFAULT;
    }
    return 0;
}

/* Release the calls that the rule delays or holds, and return the number of calls that it has affected. */
long remove_rule(u64 id) {
    Rule **link = &rules;
    while (*link && (*link)->id != id) link = &(*link)->next;
    Rule *rule = *link;
    if (!rule) return -EINVAL;
    *link = rule->next;
    EACH_THREAD(t) {
        if (t->call.rule != id || t->call.held_until <= NOW) continue;
        delay_thread(t, CALL_HELD, 0);
        if (rule->held) apply_rules(t); /* A fault that began during the hold applies to the call. */
    }
    long hits = rule->hits;
    free(rule->held);
    free(rule);
    return hits;
}

/* Return the path relative to the directory, or unchanged if it is outside. */
static const char *relative(const char *path, const char *directory) {
    size_t size = strlen(directory);
    if (strncmp(path, directory, size)) return path;
    if (!path[size]) return ".";
    return path[size] == '/' ? path + size + 1 : path;
}

static bool is_below(const FileOperation *operation, const char *directory) {
    if (relative(operation->path, directory) != operation->path) return true;
    return relative(operation->target, directory) != operation->target;
}

static bool cuts_short(const Selector *selector) {
    return !strcmp(selector->on, "short");
}

static bool has_kind(const Selector *selector, const Thread *t, const FileOperation *operation) {
    const char *on = selector->on;
    if (!strcmp(on, "any")) return strcmp(operation->kind, "flush");
    if (cuts_short(selector)) return !strcmp(operation->kind, "write");
    if (!strcmp(on, "sync")) return operation->syncs;
    if (strcmp(on, "write")) return !strcmp(on, operation->kind) || !strcmp(on, call_name(t->call.number));
    /* Truncation allocates no blocks, so it succeeds on a full disk. */
    bool is_full = selector->error == ENOSPC || selector->error == EDQUOT;
    bool truncates = t->call.number == SYS_truncate || t->call.number == SYS_ftruncate;
    return operation->writes && !(is_full && truncates);
}

static bool has_name(const Selector *selector, const char *path) {
    return *path && !fnmatch(selector->files, relative(path, selector->directory), FNM_NOESCAPE);
}

static bool matches(const Selector *selector, const Thread *t, const FileOperation *operation) {
    if (!has_kind(selector, t, operation)) return false;
    return has_name(selector, operation->path) || has_name(selector, operation->target);
}

static bool is_due(const Rule *rule) {
    if (rule->seen < rule->selector.nth) return false;
    return !rule->selector.times || rule->hits < rule->selector.times;
}

static void stop_until(Thread *t, const Rule *rule, u64 time) {
    t->call.rule = rule->id;
    delay_thread(t, CALL_HELD, time);
}

static void take(Rule *rule, Thread *t, const FileOperation *operation) {
    const Selector *selector = &rule->selector;
    rule->hits++;
    if (cuts_short(selector)) {
        t->call.is_cut_short = true;
        snprintf(rule->full_file, sizeof rule->full_file, "%s", operation->path);
    } else if (selector->error) {
        t->call.error = selector->error;
    } else if (selector->delay) {
        stop_until(t, rule, NOW + selector->delay);
    } else {
        const char *path = relative(operation->path, selector->directory);
        const char *target = relative(operation->target, selector->directory);
        int size = asprintf(&rule->held, "%s %s%s%s", operation->kind, path, *target ? " -> " : "", target);
        MUST(size > 0);
        stop_until(t, rule, NEVER);
    }
}

/* Called when a thread has arrived at a call. Every matching rule counts the call, and the oldest due one takes it. */
void apply_rules(Thread *t) {
    int node = t->process->node;
    Rule *first = rules;
    while (first && first->node != node) first = first->next;
    FileOperation operation;
    if (!first || !decode_file_operation(t, &operation)) return;
    if (!is_below(&operation, first->selector.directory)) return;
    EACH_RULE(rule) {
        if (rule->node != node || !rule->held) continue;
        stop_until(t, rule, NEVER);
        return;
    }
    Rule *taker = NULL;
    EACH_RULE(rule) {
        if (rule->node != node || !matches(&rule->selector, t, &operation)) continue;
        if (*rule->full_file && !strcmp(rule->full_file, operation.path)) {
            *rule->full_file = 0;
            t->call.error = rule->selector.error;
            return;
        }
        rule->seen++;
        if (!taker && is_due(rule)) taker = rule;
    }
    if (taker) take(taker, t, &operation);
}
