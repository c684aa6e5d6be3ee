/* Announces the lines of a command's own Python code (guest/lines.h). It is a part of the preloaded library.
 *
 * It needs no module and no variable of Python's, so it works with any options and any sitecustomize. Nothing is
 * watched until the program starts a thread. From 3.12 on, it is a tool of sys.monitoring. In 3.11, it is the trace
 * function while a thread runs the project's code, and passes each event on to the one that a coverage tool has set.
 *
 * A line gets a second visit before it stores a shared value, if another thread can run after it has read one: after a
 * call, as in `d[k] = d.get(k, 0) + 1`, and in a free-threaded build also after an operator, as in `self.count += 1`.
 */
#include "guest/lines.h"
#include "guest/python_api.h"
#include "guest/python_files.h"

#define FIRST_WITH_MONITORING 0x030c0000
#define NESTED_EVALUATIONS_MAX 1000
#define FOR_US_ONLY 2 /* A value of `f_trace_opcodes` that Python code cannot set. */
#define THREAD_LOCAL __thread __attribute__((tls_model("initial-exec")))

/* The function of a code object, which owns the bytes of its texts and of its instructions. */
typedef struct {
    Function function;
    PyObject *file, *name, *instructions;
    bool may_store_late; /* It has instructions of both kinds below. */
    bool has_instruction_events;
} OwnFunction;

enum { OPENS_GAP = 1, STORES = 2 };
static unsigned char opcode_kinds[256];

/* The latest line of a thread. */
static THREAD_LOCAL struct {
    const OwnFunction *own;
    int number;
    bool has_gap;
} current_line;

static OwnFunction foreign; /* It stands for all code that is not the project's. */
static ssize_t extra_index;

/* Return NULL, without an exception, if the object or its attribute is missing. */
static PyObject *attribute_of(PyObject *object, const char *name) {
    PyObject *attribute = object ? PyObject_GetAttrString(object, name) : NULL;
    PyErr_Clear();
    return attribute;
}

static PyObject *encoded_attribute(PyObject *code, const char *name) {
    PyObject *text = attribute_of(code, name);
    PyObject *bytes = text ? PyUnicode_AsEncodedString(text, "utf-8", "backslashreplace") : NULL;
    Py_DecRef(text);
    return bytes;
}

static void release_function(void *extra) {
    OwnFunction *own = extra;
    if (!own || own == &foreign) return;
    Py_DecRef(own->file);
    Py_DecRef(own->name);
    Py_DecRef(own->instructions);
    PyMem_RawFree(own);
}

static int kind_at(const OwnFunction *own, long offset) {
    bool is_inside = offset >= 0 && offset < PyBytes_Size(own->instructions);
    return is_inside ? opcode_kinds[(unsigned char)PyBytes_AsString(own->instructions)[offset]] : 0;
}

static bool may_store_late(const OwnFunction *own) {
    int kinds = 0;
    for (long offset = 0; offset < PyBytes_Size(own->instructions); offset += 2) kinds |= kind_at(own, offset);
    return kinds == (OPENS_GAP | STORES);
}

static OwnFunction *describe(PyObject *code) {
    PyObject *file = encoded_attribute(code, "co_filename");
    OwnFunction *own = file && is_own_file(PyBytes_AsString(file)) ? PyMem_RawCalloc(1, sizeof *own) : NULL;
    if (!own) {
        Py_DecRef(file);
        return &foreign;
    }
    own->file = file;
    own->name = encoded_attribute(code, "co_qualname");
    own->instructions = attribute_of(code, "co_code");
    if (!own->name || !own->instructions) {
        release_function(own);
        return &foreign;
    }
    own->function.file = PyBytes_AsString(own->file);
    own->function.name = PyBytes_AsString(own->name);
    own->function.key = function_key(own->function.file, own->function.name);
    own->may_store_late = may_store_late(own);
    return own;
}

static OwnFunction *known_function(PyObject *code) {
    void *extra = NULL;
    (PyUnstable_Code_GetExtra ?: _PyCode_GetExtra)(code, extra_index, &extra);
    return extra;
}

/* An exception may be pending, and another thread may describe the same code meanwhile. */
static OwnFunction *learn_function(PyObject *code) {
    PyObject *type, *value, *traceback;
    PyErr_Fetch(&type, &value, &traceback);
    OwnFunction *own = describe(code);
    if (known_function(code)) release_function(own);
    else (PyUnstable_Code_SetExtra ?: _PyCode_SetExtra)(code, extra_index, own);
    PyErr_Restore(type, value, traceback);
    return known_function(code);
}

/* Return the function of a code object, or NULL if it is not the project's. */
static OwnFunction *own_function(PyObject *code) {
    OwnFunction *own = known_function(code) ?: learn_function(code);
    return own == &foreign ? NULL : own;
}

/* A held thread has neither the global lock nor, without one, a part in the pauses of the garbage collector. */
static void pass_line(const OwnFunction *own, int number) {
    current_line.own = own;
    current_line.number = number;
    current_line.has_gap = false;
    if (!visit_line(&own->function, number)) return;
    PyThreadState *thread = PyEval_SaveThread();
    await_hold();
    PyEval_RestoreThread(thread);
}

/* Return whether the instruction matters. If the line has called the project's code, that has had its own places. */
static bool pass_instruction(const OwnFunction *own, long offset) {
    int kind = kind_at(own, offset);
    if (kind == OPENS_GAP) current_line.has_gap = true;
    if (kind == STORES && current_line.has_gap && current_line.own == own) pass_line(own, current_line.number);
    return kind;
}

/* From 3.12 on */

static PyObject *monitoring, *disable, *instruction_event;
static int tool;

static PyObject *result_of_event(bool is_needed_again) {
    PyObject *result = is_needed_again ? &_Py_NoneStruct : disable;
    Py_IncRef(result);
    return result;
}

static PyObject *on_line(PyObject *self, PyObject *const *arguments, ssize_t count) {
    (void)self;
    OwnFunction *own = count == 2 ? own_function(arguments[0]) : NULL;
    if (own && own->may_store_late && !own->has_instruction_events) {
        own->has_instruction_events = true;
        Py_DecRef(PyObject_CallMethod(monitoring, "set_local_events", "iOO", tool, arguments[0], instruction_event));
        PyErr_Clear();
    }
    if (own) pass_line(own, PyLong_AsLong(arguments[1]));
    return result_of_event(own);
}

static PyObject *on_instruction(PyObject *self, PyObject *const *arguments, ssize_t count) {
    (void)self;
    const OwnFunction *own = count == 2 ? own_function(arguments[0]) : NULL;
    return result_of_event(own && pass_instruction(own, PyLong_AsLong(arguments[1])));
}

/* Take an ID that is not reserved for another kind of tool. */
static bool claim_tool(void) {
    for (tool = 4; tool >= 3; tool--) {
        if (PyObject_CallMethod(monitoring, "use_tool_id", "is", tool, "seatrial")) return true;
        PyErr_Clear();
    }
    return false;
}

static bool register_callback(PyObject *event, PyMethodDef *callback) {
    PyObject *function = PyCFunction_NewEx(callback, NULL, NULL);
    return PyObject_CallMethod(monitoring, "register_callback", "iON", tool, event, function);
}

/* Return a problem, or NULL. */
static const char *start_monitoring(void) {
    static PyMethodDef for_lines = {"on_line", on_line, METH_FASTCALL, NULL};
    static PyMethodDef for_instructions = {"on_instruction", on_instruction, METH_FASTCALL, NULL};
    monitoring = attribute_of(PyImport_ImportModule("sys"), "monitoring");
    PyObject *events = attribute_of(monitoring, "events"), *line_event = attribute_of(events, "LINE");
    instruction_event = attribute_of(events, "INSTRUCTION");
    disable = attribute_of(monitoring, "DISABLE");
    if (!line_event || !instruction_event || !disable) return "sys.monitoring has been replaced";
    if (!claim_tool()) return "other tools use the IDs 3 and 4 of sys.monitoring";
    bool is_started = register_callback(line_event, &for_lines) &&
                      register_callback(instruction_event, &for_instructions) &&
                      PyObject_CallMethod(monitoring, "set_events", "iO", tool, line_event);
    return is_started ? NULL : "sys.monitoring has rejected a tool";
}

/* For 3.11 */

static Evaluator *next_evaluator;
static THREAD_LOCAL Tracer *next_tracer;
static THREAD_LOCAL int nested_evaluations;
static Tracer on_event;

/* Insert or remove `on_event`. The context stays that of the next trace function, which sys.gettrace returns. */
static void set_traced(PyThreadState *thread, bool is_traced) {
    if (is_traced == (thread->c_tracefunc == on_event)) return;
    if (is_traced) next_tracer = thread->c_tracefunc;
    PyThreadState_EnterTracing(thread);
    thread->c_tracefunc = is_traced ? on_event : next_tracer;
    PyThreadState_LeaveTracing(thread); /* This makes the interpreter notice the change. */
}

static int on_event(PyObject *context, PyFrameObject *frame, int event, PyObject *argument) {
    OwnFunction *own = own_function(frame->f_frame->f_code);
    if (own && event == PyTrace_LINE) {
        if (own->may_store_late && !frame->f_trace_opcodes) frame->f_trace_opcodes = FOR_US_ONLY;
        pass_line(own, PyFrame_GetLineNumber(frame));
    }
    if (own && event == PyTrace_OPCODE) pass_instruction(own, PyFrame_GetLasti(frame));
    if (!next_tracer || (event == PyTrace_OPCODE && frame->f_trace_opcodes == FOR_US_ONLY)) return 0;
    int result = next_tracer(context, frame, event, argument);
    set_traced(PyThreadState_Get(), true); /* A trace function can replace itself. */
    return result;
}

/* With an evaluator, each call needs space on the C stack. A deep recursion therefore continues without this one. */
static PyObject *evaluate(PyThreadState *thread, InterpreterFrame *frame, int throws) {
    bool was_traced = thread->c_tracefunc == on_event;
    bool is_deep = ++nested_evaluations > NESTED_EVALUATIONS_MAX;
    if (is_deep) _PyInterpreterState_SetEvalFrameFunc(PyInterpreterState_Main(), next_evaluator);
    set_traced(thread, own_function(frame->f_code));
    PyObject *result = next_evaluator(thread, frame, throws);
    set_traced(thread, was_traced);
    if (is_deep) _PyInterpreterState_SetEvalFrameFunc(PyInterpreterState_Main(), evaluate);
    nested_evaluations--;
    return result;
}

static const char *start_tracing(void) {
    next_evaluator = _PyInterpreterState_GetEvalFrameFunc(PyInterpreterState_Main());
    _PyInterpreterState_SetEvalFrameFunc(PyInterpreterState_Main(), evaluate);
    set_traced(PyThreadState_Get(), true); /* For the calls that have begun already. */
    return NULL;
}

/* The start */

static void classify_opcode(PyObject *numbers, const char *name, int kind) {
    PyObject *number = PyDict_GetItemString(numbers, name);
    if (number) opcode_kinds[(unsigned char)PyLong_AsLong(number)] = kind;
}

static bool classify_opcodes(void) {
    PyObject *numbers = attribute_of(PyImport_ImportModule("opcode"), "opmap");
    if (!numbers) return false;
    classify_opcode(numbers, "CALL", OPENS_GAP);
    classify_opcode(numbers, "CALL_KW", OPENS_GAP);
    classify_opcode(numbers, "CALL_FUNCTION_EX", OPENS_GAP);
    if (after(Py_GetVersion(), "free-threading")) classify_opcode(numbers, "BINARY_OP", OPENS_GAP);
    classify_opcode(numbers, "STORE_ATTR", STORES);
    classify_opcode(numbers, "STORE_SUBSCR", STORES);
    classify_opcode(numbers, "STORE_GLOBAL", STORES);
    classify_opcode(numbers, "STORE_DEREF", STORES);
    return true;
}

static const char *start_watching(void) {
    if (!classify_opcodes()) return "the module opcode cannot be imported";
    extra_index = (PyUnstable_Eval_RequestCodeExtraIndex ?: _PyEval_RequestCodeExtraIndex)(release_function);
    if (extra_index < 0) return "other tools use all extra slots of code objects";
    return Py_Version >= FIRST_WITH_MONITORING ? start_monitoring() : start_tracing();
}

/* Called before a thread of Python's starts. */
static void note_new_thread(void) {
    static bool has_started;
    if (has_started || PyInterpreterState_Get() != PyInterpreterState_Main()) return;
    has_started = true;
    announce_runtime(start_watching());
    PyErr_Clear();
}

static int on_audit_event(const char *event, PyObject *arguments, void *context) {
    (void)arguments, (void)context;
    if (starts_with(event, "_thread.start_")) note_new_thread();
    return 0;
}

static PyObject *(*next_start_thread)(PyObject *module, PyObject *arguments);

static PyObject *start_thread(PyObject *module, PyObject *arguments) {
    note_new_thread();
    return next_start_thread(module, arguments);
}

/* Early releases of 3.11 have no audit event for a new thread. */
static void intercept_starts(const PyModuleDef *threads) {
    for (PyMethodDef *method = threads->m_methods; method->name; method++) {
        if (!starts_with(method->name, "start_new")) continue;
        next_start_thread = method->call;
        method->call = start_thread;
    }
}

static void *(*next_define_threads)(void);

/* An audit hook cannot be added earlier, because the interpreter frees it with an allocator that its options choose. */
static void *define_threads(void) {
    static bool is_prepared;
    void *definition = next_define_threads();
    if (is_prepared) return definition;
    is_prepared = true;
    note_project_directory();
    if (Py_Version >= FIRST_WITH_MONITORING) PySys_AddAuditHook(on_audit_event, NULL);
    else intercept_starts(definition);
    announce_runtime(NULL);
    return definition;
}

/* Every interpreter imports the built-in module _thread while it starts. */
__attribute__((constructor)) static void await_python(void) {
    if (!&PyImport_Inittab || !((Shared *)SHARED_ADDRESS)->is_command) return;
    if (!&Py_Version) return announce_runtime("that needs CPython 3.11 or later");
    for (BuiltInModule *module = PyImport_Inittab; module->name; module++) {
        if (!starts_with(module->name, "_thread") || !starts_with("_thread", module->name)) continue;
        next_define_threads = module->define;
        module->define = define_threads;
    }
}
