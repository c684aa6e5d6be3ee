/* Announces the lines of a command's own Python code (guest/lines.h). It is a part of the preloaded library.
 *
 * It needs no module and no variable of Python's, so it works with any options and any sitecustomize. Nothing is
 * watched until the program starts a thread. From 3.12 on, it is a tool of sys.monitoring. In 3.11, it is the trace
 * function while a thread runs the project's code, and passes each event on to the one that a coverage tool has set.
 */
#include "guest/lines.h"
#include "guest/python_api.h"
#include "guest/python_files.h"

#define FIRST_WITH_MONITORING 0x030c0000
#define NESTED_EVALUATIONS_MAX 1000
#define THREAD_LOCAL __thread __attribute__((tls_model("initial-exec")))

/* The function of a code object, which owns the bytes of its texts. */
typedef struct {
    Function function;
    PyObject *file, *name;
} OwnFunction;

static OwnFunction foreign; /* It stands for all code that is not the project's. */
static ssize_t extra_index;

static PyObject *encoded_attribute(PyObject *code, const char *name) {
    PyObject *text = PyObject_GetAttrString(code, name);
    PyObject *bytes = text ? PyUnicode_AsEncodedString(text, "utf-8", "backslashreplace") : NULL;
    Py_DecRef(text);
    return bytes;
}

static void release_function(void *extra) {
    OwnFunction *own = extra;
    if (!own || own == &foreign) return;
    Py_DecRef(own->file);
    Py_DecRef(own->name);
    PyMem_RawFree(own);
}

static OwnFunction *describe(PyObject *code) {
    PyObject *file = encoded_attribute(code, "co_filename"), *name = encoded_attribute(code, "co_qualname");
    OwnFunction *own = file && name && is_own_file(PyBytes_AsString(file)) ? PyMem_RawMalloc(sizeof *own) : NULL;
    if (!own) {
        Py_DecRef(file);
        Py_DecRef(name);
        return &foreign;
    }
    *own = (OwnFunction){{0, PyBytes_AsString(file), PyBytes_AsString(name)}, file, name};
    own->function.key = function_key(own->function.file, own->function.name);
    return own;
}

/* Return the function of a code object, or NULL if it is not the project's. An exception may be pending. */
static const Function *own_function(PyObject *code) {
    void *extra = NULL;
    (PyUnstable_Code_GetExtra ?: _PyCode_GetExtra)(code, extra_index, &extra);
    if (!extra) {
        PyObject *type, *value, *traceback;
        PyErr_Fetch(&type, &value, &traceback);
        extra = describe(code);
        (PyUnstable_Code_SetExtra ?: _PyCode_SetExtra)(code, extra_index, extra);
        PyErr_Restore(type, value, traceback);
    }
    return extra == &foreign ? NULL : extra;
}

/* A held thread has neither the global lock nor, without one, a part in the pauses of the garbage collector. */
static void pass_line(const Function *function, int line) {
    if (!visit_line(function, line)) return;
    PyThreadState *thread = PyEval_SaveThread();
    await_hold();
    PyEval_RestoreThread(thread);
}

/* From 3.12 on */

static PyObject *disable;

static PyObject *on_line(PyObject *self, PyObject *const *arguments, ssize_t count) {
    (void)self;
    const Function *function = count == 2 ? own_function(arguments[0]) : NULL;
    if (function) pass_line(function, PyLong_AsLong(arguments[1]));
    PyObject *result = function ? &_Py_NoneStruct : disable;
    Py_IncRef(result);
    return result;
}

/* Return an ID that is not reserved for another kind of tool, or 0 if none is free. */
static int claim_tool(PyObject *monitoring) {
    for (int tool = 4; tool >= 3; tool--) {
        if (PyObject_CallMethod(monitoring, "use_tool_id", "is", tool, "seatrial")) return tool;
        PyErr_Clear();
    }
    return 0;
}

/* Return a problem, or NULL. */
static const char *start_monitoring(void) {
    static PyMethodDef callback = {"on_line", on_line, METH_FASTCALL, NULL};
    PyObject *monitoring = PySys_GetObject("monitoring");
    PyObject *events = monitoring ? PyObject_GetAttrString(monitoring, "events") : NULL;
    PyObject *line = events ? PyObject_GetAttrString(events, "LINE") : NULL;
    disable = line ? PyObject_GetAttrString(monitoring, "DISABLE") : NULL;
    if (!disable) return "sys.monitoring has been replaced";
    int tool = claim_tool(monitoring);
    if (!tool) return "other tools use the IDs 3 and 4 of sys.monitoring";
    PyObject *function = PyCFunction_NewEx(&callback, NULL, NULL);
    bool is_started = PyObject_CallMethod(monitoring, "register_callback", "iON", tool, line, function) &&
                      PyObject_CallMethod(monitoring, "set_events", "iO", tool, line);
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

static int on_event(PyObject *context, PyObject *frame, int event, PyObject *argument) {
    if (event == PyTrace_LINE) {
        PyObject *code = PyFrame_GetCode(frame);
        const Function *function = own_function(code);
        if (function) pass_line(function, PyFrame_GetLineNumber(frame));
        Py_DecRef(code);
    }
    if (!next_tracer) return 0;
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

static const char *start_watching(void) {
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
