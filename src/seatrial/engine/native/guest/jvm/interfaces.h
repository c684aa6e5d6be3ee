/* The parts of JNI and JVMTI that the agent uses. Their specifications fix these numbers and layouts, so the agent
 * needs no JDK to be compiled, and works in any version. */
#pragma once
#include <stdbool.h>
#include <stdint.h>

typedef void *const *Interface; /* A table of functions. */
typedef Interface *Vm, *Jni, *Jvmti;
typedef void *Object, *MethodId;

#define FUNCTION(env, index, Result, ...) ((Result (*)(Interface *, __VA_ARGS__))(*(env))[index])

#define JVMTI_VERSION_9 0x30090000
#define GetEnv(vm, ...) FUNCTION(vm, 6, int, Jvmti *, int)(vm, __VA_ARGS__)

#define DefineClass(jni, ...) FUNCTION(jni, 5, Object, const char *, Object, const char *, int)(jni, __VA_ARGS__)
#define ExceptionClear(jni) ((void (*)(Jni))(*(jni))[17])(jni)
#define GetObjectClass(jni, ...) FUNCTION(jni, 31, Object, Object)(jni, __VA_ARGS__)
#define GetFieldID(jni, ...) FUNCTION(jni, 94, void *, Object, const char *, const char *)(jni, __VA_ARGS__)
#define GetObjectField(jni, ...) FUNCTION(jni, 95, Object, Object, void *)(jni, __VA_ARGS__)
#define GetStringUTFChars(jni, ...) FUNCTION(jni, 169, const char *, Object, void *)(jni, __VA_ARGS__)
#define ReleaseStringUTFChars(jni, ...) FUNCTION(jni, 170, void, Object, const char *)(jni, __VA_ARGS__)

typedef struct {
    char *name;
    int priority;
    bool is_daemon;
    Object group, loader;
} ThreadInfo;

typedef struct {
    Object parent;
    char *name;
    int priority;
    bool is_daemon;
} GroupInfo;

typedef struct {
    MethodId method;
    int64_t location;
} FrameInfo;

typedef struct {
    int64_t location;
    int line;
} LineEntry;

enum {
    CAN_TAG_OBJECTS = 0,
    CAN_GET_LINE_NUMBERS = 12,
    CAN_GENERATE_MONITOR_EVENTS = 28,
    CAN_GENERATE_NATIVE_METHOD_BIND_EVENTS = 30,
    CAN_RETRANSFORM_CLASSES = 37,
    CAN_GENERATE_EARLY_VMSTART = 41,
};

enum {
    FIRST_EVENT = 50,
    VM_INIT = 50,
    VM_DEATH = 51,
    THREAD_END = 53,
    CLASS_FILE_LOAD_HOOK = 54,
    NATIVE_METHOD_BIND = 67,
    MONITOR_WAIT = 73,
    MONITOR_WAITED = 74,
    MONITOR_CONTENDED_ENTER = 75,
    MONITOR_CONTENDED_ENTERED = 76,
    END_OF_EVENTS
};

/* Each of these returns 0 or an error. The specification counts the functions from 1. */
extern Jvmti jvmti;
#define JVMTI(number, ...) FUNCTION(jvmti, (number) - 1, int, __VA_ARGS__)
#define SetEventNotificationMode(...) JVMTI(2, int, int, Object, ...)(jvmti, __VA_ARGS__)
#define GetThreadInfo(...) JVMTI(9, Object, ThreadInfo *)(jvmti, __VA_ARGS__)
#define GetThreadGroupInfo(...) JVMTI(14, Object, GroupInfo *)(jvmti, __VA_ARGS__)
#define Allocate(...) JVMTI(46, int64_t, uint8_t **)(jvmti, __VA_ARGS__)
#define Deallocate(...) JVMTI(47, void *)(jvmti, __VA_ARGS__)
#define GetClassSignature(...) JVMTI(48, Object, char **, char **)(jvmti, __VA_ARGS__)
#define GetMethodName(...) JVMTI(64, MethodId, char **, char **, char **)(jvmti, __VA_ARGS__)
#define GetMethodDeclaringClass(...) JVMTI(65, MethodId, Object *)(jvmti, __VA_ARGS__)
#define GetLineNumberTable(...) JVMTI(70, MethodId, int *, LineEntry **)(jvmti, __VA_ARGS__)
#define GetStackTrace(...) JVMTI(104, Object, int, int, FrameInfo *, int *)(jvmti, __VA_ARGS__)
#define GetTag(...) JVMTI(106, Object, int64_t *)(jvmti, __VA_ARGS__)
#define SetTag(...) JVMTI(107, Object, int64_t)(jvmti, __VA_ARGS__)
#define SetEventCallbacks(...) JVMTI(122, void *const *, int)(jvmti, __VA_ARGS__)
#define GetSystemProperty(...) JVMTI(131, const char *, char **)(jvmti, __VA_ARGS__)
#define AddCapabilities(...) JVMTI(142, const uint64_t *)(jvmti, __VA_ARGS__)
