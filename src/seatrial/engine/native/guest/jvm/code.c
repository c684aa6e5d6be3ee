/* Inserts the calls of the hook into a method's attribute `Code`. A line is visited at its start, and again:
 *
 * - before a store to a field or an array that follows a read or a call, as in `count++`;
 * - before its last call, if that follows another one, as in `map.put(key, map.get(key) + 1)`.
 */
#include "guest/jvm/agent.h"

#define HOOK_BYTES 8 /* A multiple of 4 keeps the padding of switches. */
#define HOOK_STACK 2
#define CODE_BYTES_MAX UINT16_MAX

/* clang-format off */
enum {
    NOP = 0, LDC2_W = 20, IALOAD = 46, SALOAD = 53, IASTORE = 79, SASTORE = 86, IINC = 132, IFEQ = 153, JSR = 168,
    TABLESWITCH = 170, LOOKUPSWITCH = 171, GETSTATIC = 178, PUTSTATIC = 179, GETFIELD = 180, PUTFIELD = 181,
    INVOKEVIRTUAL = 182, INVOKESTATIC = 184, INVOKEINTERFACE = 185, WIDE = 196, IFNULL = 198, IFNONNULL = 199,
    GOTO_W = 200, JSR_W = 201
};

static const uint8_t operand_sizes[256] = {
    [16] = 1, [17] = 2, [18] = 1, [19 ... 20] = 2, [21 ... 25] = 1, [54 ... 58] = 1, [IINC] = 2, [IFEQ ... JSR] = 2,
    [169] = 1, [GETSTATIC ... INVOKESTATIC] = 2, [185 ... 186] = 4, [187] = 2, [188] = 1, [189] = 2, [192 ... 193] = 2,
    [197] = 3, [IFNULL ... IFNONNULL] = 2, [GOTO_W ... JSR_W] = 4,
};
/* clang-format on */

/* The kinds of stack map frames, and of their values. */
enum { ONE_VALUE = 64, RESERVED = 128, ONE_VALUE_EXTENDED = 247, SAME_EXTENDED = 251, FULL = 255 };
enum { OBJECT = 7, UNINITIALIZED = 8 };

/* An offset in the original code. */
typedef struct {
    unsigned moved; /* Its new offset, which is that of its hook if it has one. */
    int line;       /* The line that starts here, or that its hook visits, or 0. */
    bool has_hook;
} Offset;

typedef struct {
    Class *class;
    Reader code;
    size_t size;
    Offset *offsets; /* There is one more than `size`. */
    bool is_broken;
} Method;

static size_t offset_of(const Method *method, const Reader *code) {
    return code->at - method->code.at;
}

static Offset *offset_at(Method *method, size_t offset) {
    method->is_broken |= offset > method->size;
    return &method->offsets[offset > method->size ? 0 : offset];
}

static unsigned moved_instruction(Method *method, size_t offset) {
    const Offset *place = offset_at(method, offset);
    return place->moved + (place->has_hook ? HOOK_BYTES : 0);
}

static size_t padding_after(size_t offset) {
    return 3 - offset % 4;
}

/* Return the whole instruction at which `code` stands. */
static Reader take_instruction(const Method *method, Reader *code) {
    Reader rest = *code;
    unsigned opcode = take(&rest, 1);
    if (opcode == WIDE) take_part(&rest, take(&rest, 1) == IINC ? 4 : 2);
    else if (opcode == TABLESWITCH || opcode == LOOKUPSWITCH) {
        take_part(&rest, padding_after(offset_of(method, code)) + 4);
        uint32_t first = take(&rest, 4); /* This is the lowest value of a table, or else the number of pairs. */
        take_part(&rest, opcode == TABLESWITCH ? 4ul * (take(&rest, 4) - first + 1) : 8ul * first);
    } else take_part(&rest, operand_sizes[opcode]);
    code->is_broken |= rest.is_broken;
    return take_part(code, rest.at - code->at);
}

static void mark_starts_of_lines(Method *method, Reader attributes) {
    for (unsigned count = take(&attributes, 2); count > 0; count--) {
        bool has_lines = is_text(method->class, take(&attributes, 2), "LineNumberTable");
        Reader table = take_part(&attributes, take(&attributes, 4));
        for (unsigned lines = has_lines ? take(&table, 2) : 0; lines > 0; lines--) {
            Offset *start = offset_at(method, take(&table, 2));
            start->line = take(&table, 2);
        }
    }
}

/* Decide which instructions get a hook. */
static void choose_hooks(Method *method) {
    int line = 0;
    bool has_read = false, has_called = false;
    Offset *last_call = NULL;
    for (Reader code = method->code; code.at < code.end;) {
        Offset *here = offset_at(method, offset_of(method, &code));
        unsigned opcode = *code.at;
        take_instruction(method, &code);
        method->is_broken |= code.is_broken;
        if (here->line) {
            line = here->line;
            here->has_hook = true;
            has_read = has_called = false;
            last_call = NULL;
        }
        here->line = line;
        bool stores = opcode == PUTFIELD || opcode == PUTSTATIC || (opcode >= IASTORE && opcode <= SASTORE);
        bool reads = opcode == GETFIELD || opcode == GETSTATIC || (opcode >= IALOAD && opcode <= SALOAD);
        bool invokes = opcode >= INVOKEVIRTUAL && opcode <= INVOKEINTERFACE;
        if (line && stores && has_read) here->has_hook = true;
        if (line && invokes && has_called) {
            if (last_call) last_call->has_hook = false;
            last_call = here;
            here->has_hook = true;
        }
        has_read = reads || invokes || (has_read && !stores);
        has_called |= invokes;
    }
}

/* Compute the new offsets, and return the new size. */
static size_t move_offsets(Method *method) {
    size_t added = 0;
    for (size_t offset = 0; offset <= method->size; offset++) {
        method->offsets[offset].moved = offset + added;
        added += method->offsets[offset].has_hook ? HOOK_BYTES : 0;
    }
    return method->size + added;
}

static void put_hook(Method *method, const Function *function, int line, Buffer *output) {
    SourceLine *place = malloc(sizeof *place);
    *place = (SourceLine){function, line};
    put(output, LDC2_W, 1);
    put(output, add_address(method->class, place), 2);
    put(output, INVOKESTATIC, 1);
    put(output, method->class->hook, 2);
    put(output, NOP, 2);
}

/* Copy the distance of a jump, whose instruction was at `from`. */
static void move_jump(Method *method, size_t from, Reader *operands, int size, Buffer *output) {
    int32_t old = size == 2 ? (int16_t)take(operands, 2) : (int32_t)take(operands, 4);
    int32_t distance = offset_at(method, from + old)->moved - moved_instruction(method, from);
    method->is_broken |= size == 2 && distance != (int16_t)distance;
    put(output, distance, size);
}

static void move_instruction(Method *method, size_t offset, Reader instruction, Buffer *output) {
    unsigned opcode = take(&instruction, 1);
    put(output, opcode, 1);
    if ((opcode >= IFEQ && opcode <= JSR) || opcode == IFNULL || opcode == IFNONNULL)
        move_jump(method, offset, &instruction, 2, output);
    else if (opcode == GOTO_W || opcode == JSR_W) move_jump(method, offset, &instruction, 4, output);
    else if (opcode == TABLESWITCH || opcode == LOOKUPSWITCH) {
        put_rest(output, take_part(&instruction, padding_after(offset)));
        move_jump(method, offset, &instruction, 4, output);
        put_rest(output, take_part(&instruction, opcode == TABLESWITCH ? 8 : 4));
        while (instruction.at < instruction.end) {
            if (opcode == LOOKUPSWITCH) put_rest(output, take_part(&instruction, 4));
            move_jump(method, offset, &instruction, 4, output);
        }
    } else put_rest(output, instruction);
}

static unsigned copy_count(Reader *input, Buffer *output) {
    unsigned count = take(input, 2);
    put(output, count, 2);
    return count;
}

/* Copy a table whose rows have some offsets, and then two other bytes. */
static void move_table(Method *method, Reader *table, int offsets, Buffer *output) {
    for (unsigned rows = copy_count(table, output); rows > 0; rows--) {
        for (int i = 0; i < offsets; i++) put(output, offset_at(method, take(table, 2))->moved, 2);
        put_rest(output, take_part(table, 2));
    }
}

static void move_variables(Method *method, Reader *table, Buffer *output) {
    for (unsigned rows = copy_count(table, output); rows > 0; rows--) {
        unsigned start = take(table, 2), end = start + take(table, 2);
        put(output, offset_at(method, start)->moved, 2);
        put(output, offset_at(method, end)->moved - offset_at(method, start)->moved, 2);
        put_rest(output, take_part(table, 6));
    }
}

static void move_values(Method *method, Reader *table, unsigned count, Buffer *output) {
    while (count--) {
        unsigned kind = take(table, 1);
        put(output, kind, 1);
        if (kind == OBJECT) put(output, take(table, 2), 2);
        if (kind == UNINITIALIZED) put(output, moved_instruction(method, take(table, 2)), 2);
    }
}

/* Each frame states its distance from the previous one. That may grow, so all frames get their extended form. */
static void move_stack_map(Method *method, Reader *table, Buffer *output) {
    int offset = -1, moved = -1;
    for (unsigned frames = copy_count(table, output); frames > 0; frames--) {
        unsigned kind = take(table, 1);
        offset += 1 + (kind < RESERVED ? kind % ONE_VALUE : take(table, 2));
        if (kind < RESERVED) kind = kind < ONE_VALUE ? SAME_EXTENDED : ONE_VALUE_EXTENDED;
        put(output, kind, 1);
        put(output, offset_at(method, offset)->moved - moved - 1, 2);
        moved = offset_at(method, offset)->moved;
        if (kind == FULL) {
            move_values(method, table, copy_count(table, output), output); /* The variables precede the stack. */
            move_values(method, table, copy_count(table, output), output);
        } else if (kind == ONE_VALUE_EXTENDED) move_values(method, table, 1, output);
        else if (kind > SAME_EXTENDED) move_values(method, table, kind - SAME_EXTENDED, output);
    }
}

/* The JVM does not read the other attributes of code, so they are omitted. */
static void move_attributes(Method *method, Reader *input, Buffer *output) {
    size_t count_at = output->size, kept = 0;
    for (unsigned count = copy_count(input, output); count > 0; count--) {
        unsigned name = take(input, 2);
        Reader table = take_part(input, take(input, 4));
        Buffer moved = {0};
        if (is_text(method->class, name, "LineNumberTable")) move_table(method, &table, 1, &moved);
        else if (is_text(method->class, name, "StackMapTable")) move_stack_map(method, &table, &moved);
        else if (is_text(method->class, name, "LocalVariableTable")) move_variables(method, &table, &moved);
        else if (is_text(method->class, name, "LocalVariableTypeTable")) move_variables(method, &table, &moved);
        else continue;
        method->is_broken |= table.is_broken;
        put(output, name, 2);
        put(output, moved.size, 4);
        put_bytes(output, moved.bytes, moved.size);
        free(moved.bytes);
        kept++;
    }
    put_at(output, count_at, kept, 2);
}

/* Return false if the method has no lines, or would become too long. */
bool rewrite_code(Class *class, const Function *function, Reader input, Buffer *output) {
    put(output, take(&input, 2) + HOOK_STACK, 2);
    put_rest(output, take_part(&input, 2));
    Method method = {.class = class, .code = take_part(&input, take(&input, 4))};
    method.size = method.code.end - method.code.at;
    method.offsets = calloc(method.size + 1, sizeof *method.offsets);
    Reader attributes = input;
    take_part(&attributes, 8 * take(&attributes, 2)); /* These are the handlers of exceptions. */
    mark_starts_of_lines(&method, attributes);
    choose_hooks(&method);
    size_t size = move_offsets(&method);
    put(output, size, 4);
    for (Reader code = method.code; code.at < code.end;) {
        size_t offset = offset_of(&method, &code);
        if (method.offsets[offset].has_hook) put_hook(&method, function, method.offsets[offset].line, output);
        move_instruction(&method, offset, take_instruction(&method, &code), output);
    }
    move_table(&method, &input, 3, output);
    move_attributes(&method, &input, output);
    free(method.offsets);
    return size > method.size && size <= CODE_BYTES_MAX && !method.is_broken && !input.is_broken;
}
