/* Rewrites a class file (JVM specification, chapter 4), so that its methods call the hook before each line. */
#include "guest/jvm/agent.h"

#define HEADER_BYTES 8
#define CONSTANTS_MAX UINT16_MAX

enum { UTF8 = 1, LONG = 5, DOUBLE = 6, CLASS = 7, METHOD = 10, NAME_AND_TYPE = 12, TAGS = 21 };

/* The size of each kind of constant after its tag. That of a text follows its tag. */
static const uint8_t constant_sizes[TAGS] = {[3] = 4,  [4] = 4,  [5] = 8,  [6] = 8,  [7] = 2,  [8] = 2,
                                             [9] = 4,  [10] = 4, [11] = 4, [12] = 4, [15] = 3, [16] = 2,
                                             [17] = 4, [18] = 4, [19] = 2, [20] = 2};

typedef struct Rewritten {
    struct Rewritten *next;
    Class class;
} Rewritten;

static Rewritten *rewritten;

static void index_constants(Class *class, Reader *input) {
    class->old_count = class->count = take(input, 2);
    class->constants = calloc(class->count + 1, sizeof *class->constants);
    for (unsigned number = 1; number < class->count && !input->is_broken; number++) {
        const uint8_t *start = input->at;
        unsigned tag = take(input, 1);
        input->is_broken |= tag >= TAGS || (tag != UTF8 && !constant_sizes[tag]);
        if (input->is_broken) return;
        take_part(input, tag == UTF8 ? take(input, 2) : constant_sizes[tag]);
        class->constants[number] = start;
        number += tag == LONG || tag == DOUBLE; /* These take two numbers. */
    }
}

/* Return a copy of a constant's text. It is empty if the constant is not a text. */
static char *copy_text(const Class *class, unsigned constant) {
    const uint8_t *start = constant < class->old_count ? class->constants[constant] : NULL;
    return start && *start == UTF8 ? strndup((const char *)start + 3, start[1] << 8 | start[2]) : strdup("");
}

bool is_text(const Class *class, unsigned constant, const char *text) {
    char *copy = copy_text(class, constant);
    bool is_equal = !strcmp(copy, text);
    free(copy);
    return is_equal;
}

static unsigned add_constant(Class *class, int tag, uint64_t value) {
    put(&class->new_constants, tag, 1);
    put(&class->new_constants, value, tag == UTF8 ? 2 : constant_sizes[tag]);
    return class->count++;
}

static unsigned add_text(Class *class, const char *text) {
    unsigned number = add_constant(class, UTF8, strlen(text));
    put_bytes(&class->new_constants, text, strlen(text));
    return number;
}

unsigned add_address(Class *class, const void *address) {
    unsigned number = add_constant(class, LONG, (uintptr_t)address);
    class->count++;
    return number;
}

static void add_hook(Class *class) {
    unsigned owner = add_constant(class, CLASS, add_text(class, HOOK_CLASS));
    unsigned name = add_text(class, "visit"), type = add_text(class, "(J)V");
    class->hook = add_constant(class, METHOD, owner << 16 | add_constant(class, NAME_AND_TYPE, name << 16 | type));
}

static void skip_members(Reader *input) {
    for (unsigned members = take(input, 2); members > 0; members--) {
        take_part(input, 6);
        for (unsigned attributes = take(input, 2); attributes > 0; attributes--) {
            take(input, 2);
            take_part(input, take(input, 4));
        }
    }
}

static const char *simple_name_of(const Class *class) {
    const char *slash = strrchr(class->name, '/');
    return slash ? slash + 1 : class->name;
}

/* Return the path of the source, given the class's attributes, or NULL. */
static char *find_file(const Class *class, Reader attributes) {
    char *path = NULL;
    for (unsigned count = take(&attributes, 2); count > 0 && !path; count--) {
        bool is_source = is_text(class, take(&attributes, 2), "SourceFile");
        Reader content = take_part(&attributes, take(&attributes, 4));
        if (!is_source) continue;
        char *file = copy_text(class, take(&content, 2));
        if (asprintf(&path, "%.*s%s", (int)(simple_name_of(class) - class->name), class->name, file) < 0) path = NULL;
        free(file);
    }
    return path;
}

const Function *new_function(const Class *class, const char *method) {
    Function *function = malloc(sizeof *function);
    char *name;
    if (asprintf(&name, "%s.%s", simple_name_of(class), method) < 0) abort();
    *function = (Function){function_key(class->file, name), class->file, name};
    return function;
}

/* Copy one method. Return whether it has got places. */
static bool rewrite_method(Class *class, Reader *input, Buffer *output) {
    bool has_places = false;
    Reader header = take_part(input, 8);
    put_rest(output, header);
    take(&header, 2);
    char *name = copy_text(class, take(&header, 2));
    take(&header, 2);
    for (unsigned count = take(&header, 2); count > 0; count--) {
        unsigned kind = take(input, 2);
        Reader content = take_part(input, take(input, 4));
        Buffer code = {0};
        if (is_text(class, kind, "Code") && rewrite_code(class, new_function(class, name), content, &code)) {
            content = (Reader){code.bytes, code.bytes + code.size, false};
            has_places = true;
        }
        put(output, kind, 2);
        put(output, content.end - content.at, 4);
        put_rest(output, content);
        free(code.bytes);
    }
    free(name);
    return has_places;
}

/* Copy everything that follows the constants. Return whether any method has got places. */
static bool rewrite_members(Class *class, Reader input, Buffer *output) {
    const uint8_t *start = input.at;
    take_part(&input, 6);
    take_part(&input, 2 * take(&input, 2)); /* These are the interfaces, and the fields follow. */
    skip_members(&input);
    Reader attributes = input;
    skip_members(&attributes);
    if (attributes.is_broken || !(class->file = find_file(class, attributes))) return false;
    unsigned methods = take(&input, 2);
    put_bytes(output, start, input.at - start);
    bool has_places = false;
    while (methods--) has_places |= rewrite_method(class, &input, output);
    put_rest(output, input);
    return has_places;
}

/* Return false if the class has no lines, has no room for further constants, or is malformed. */
bool rewrite_class(const char *name, Reader input, Buffer *output) {
    Rewritten *entry = calloc(1, sizeof *entry);
    Class *class = &entry->class;
    class->name = strdup(name);
    Reader header = take_part(&input, HEADER_BYTES), old_constants = input;
    index_constants(class, &input);
    take(&old_constants, 2);
    old_constants.end = input.at;
    add_hook(class);
    Buffer members = {0};
    bool has_places = !input.is_broken && rewrite_members(class, input, &members) && class->count <= CONSTANTS_MAX;
    if (has_places) {
        put_rest(output, header);
        put(output, class->count, 2);
        put_rest(output, old_constants);
        put_bytes(output, class->new_constants.bytes, class->new_constants.size);
        put_bytes(output, members.bytes, members.size);
        entry->next = rewritten;
        rewritten = entry;
    }
    free(members.bytes);
    free(class->new_constants.bytes);
    free(class->constants);
    return has_places;
}

/* Return the rewritten class with a signature such as "Ljava/lang/Object;", or NULL. */
const Class *find_class(const char *signature) {
    size_t length = strlen(signature) - 2;
    for (const Rewritten *entry = rewritten; entry; entry = entry->next)
        if (!strncmp(entry->class.name, signature + 1, length) && !entry->class.name[length]) return &entry->class;
    return NULL;
}
