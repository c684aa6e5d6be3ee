/* The parts of CPython's C API that python_lines.c uses. They are the same in all builds from 3.11 on.
 *
 * The symbols are weak, so they are NULL in any other program, and in a version that lacks them.
 */
#pragma once
#include <stddef.h>
#include <sys/types.h>

#define WEAK extern __attribute__((weak))
#define METH_FASTCALL 0x80
#define PyTrace_LINE 2
#define PyTrace_OPCODE 7

typedef struct PyObject PyObject;
typedef struct PyInterpreterState PyInterpreterState;
typedef struct PyFrameObject PyFrameObject;
typedef int Tracer(PyObject *context, PyFrameObject *frame, int event, PyObject *argument);

typedef struct {
    const char *name;
    void *call;
    int flags;
    const char *documentation;
} PyMethodDef;

/* Only the code for 3.11 uses the members of these four. */
typedef struct {
    void *earlier_members[8];
    PyMethodDef *m_methods;
} PyModuleDef;

typedef struct {
    void *earlier_members[9];
    Tracer *c_tracefunc;
} PyThreadState;

typedef struct {
    void *earlier_members[4];
    PyObject *f_code;
} InterpreterFrame;

struct PyFrameObject {
    void *earlier_members[3];
    InterpreterFrame *f_frame;
    PyObject *f_trace;
    int f_lineno;
    char f_trace_lines, f_trace_opcodes;
};

typedef PyObject *Evaluator(PyThreadState *thread, InterpreterFrame *frame, int throws);

typedef struct {
    const char *name;
    void *(*define)(void);
} BuiltInModule;

WEAK const unsigned long Py_Version;
WEAK BuiltInModule *PyImport_Inittab;
WEAK PyObject _Py_NoneStruct;

WEAK int PySys_AddAuditHook(int hook(const char *event, PyObject *arguments, void *context), void *context);
WEAK const char *Py_GetVersion(void);
WEAK PyObject *PyImport_ImportModule(const char *name);
WEAK PyObject *PyDict_GetItemString(PyObject *dictionary, const char *key);
WEAK ssize_t PyBytes_Size(PyObject *bytes);
WEAK void Py_IncRef(PyObject *object);
WEAK void Py_DecRef(PyObject *object);
WEAK PyObject *PyObject_GetAttrString(PyObject *object, const char *name);
WEAK PyObject *PyObject_CallMethod(PyObject *object, const char *name, const char *format, ...);
WEAK PyObject *PyCFunction_NewEx(PyMethodDef *method, PyObject *self, PyObject *module);
WEAK PyObject *PyUnicode_AsEncodedString(PyObject *text, const char *encoding, const char *errors);
WEAK char *PyBytes_AsString(PyObject *bytes);
WEAK long PyLong_AsLong(PyObject *number);
WEAK void PyErr_Clear(void);
WEAK void PyErr_Fetch(PyObject **type, PyObject **value, PyObject **traceback);
WEAK void PyErr_Restore(PyObject *type, PyObject *value, PyObject *traceback);
WEAK void *PyMem_RawCalloc(size_t count, size_t size);
WEAK void PyMem_RawFree(void *memory);
WEAK PyThreadState *PyEval_SaveThread(void);
WEAK void PyEval_RestoreThread(PyThreadState *thread);
WEAK PyInterpreterState *PyInterpreterState_Get(void);
WEAK PyInterpreterState *PyInterpreterState_Main(void);

/* From 3.12 on */
WEAK ssize_t PyUnstable_Eval_RequestCodeExtraIndex(void release(void *extra));
WEAK int PyUnstable_Code_GetExtra(PyObject *code, ssize_t index, void **extra);
WEAK int PyUnstable_Code_SetExtra(PyObject *code, ssize_t index, void *extra);

/* For 3.11 */
WEAK ssize_t _PyEval_RequestCodeExtraIndex(void release(void *extra));
WEAK int _PyCode_GetExtra(PyObject *code, ssize_t index, void **extra);
WEAK int _PyCode_SetExtra(PyObject *code, ssize_t index, void *extra);
WEAK Evaluator *_PyInterpreterState_GetEvalFrameFunc(PyInterpreterState *interpreter);
WEAK void _PyInterpreterState_SetEvalFrameFunc(PyInterpreterState *interpreter, Evaluator *evaluator);
WEAK PyThreadState *PyThreadState_Get(void);
WEAK void PyThreadState_EnterTracing(PyThreadState *thread);
WEAK void PyThreadState_LeaveTracing(PyThreadState *thread);
WEAK int PyFrame_GetLasti(PyFrameObject *frame);
WEAK int PyFrame_GetLineNumber(PyFrameObject *frame);
