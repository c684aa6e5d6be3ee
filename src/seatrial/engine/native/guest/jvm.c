/* A JVMTI agent that makes the lines of a project's own classes places (guest/lines.h). Its events decide which classes
 * are the project's own, and which threads are the application's. */
#include "guest/jvm/agent.h"

#define HOLDS_WITH_CALLERS 16 /* Ranked holds are many, and to read a stack costs more than a hold. */
#define LOCATION_BYTES 4096
#define APPLICATION_TAG 1

/* clang-format off */
/* public final class SeatrialLines { public static native void visit(long line); } */
static const char hook_class[] =
    "\xca\xfe\xba\xbe" "\0\0\0\x34" "\0\7"
    "\1\0\x17" HOOK_CLASS "\7\0\1" "\1\0\x10" "java/lang/Object" "\7\0\3" "\1\0\5" "visit" "\1\0\4" "(J)V"
    "\0\x31" "\0\2" "\0\4" "\0\0" "\0\0"
    "\0\1" "\1\x09" "\0\5" "\0\6" "\0\0"
    "\0\0";
/* clang-format on */

Jvmti jvmti;
static char *main_name;     /* The JAR file or the class with which the JVM was started. */
static char *main_location; /* The file from which that was loaded. */
static bool has_own_classes, has_places;
static int application_threads;
static void (*start_natively)(Jni, Object thread);
static void (*park_natively)(Jni, Object unsafe, bool is_absolute, int64_t time);

EXPORTED void Java_java_lang_SeatrialLines_visit(Jni jni, Object class, const SourceLine *place) {
    static int hold_count;
    publish_calls();
    calls.lines[0] = *place;
    calls.count = 1;
    if (!visit_line(place->function, place->line)) return;
    if (hold_count++ < HOLDS_WITH_CALLERS) note_callers(false);
    await_hold();
    forget_callers();
}

/* The JVM's own threads have groups of their own. Libraries start hooks at the exit even in a sequential program. */
static bool is_of_application(Object thread) {
    ThreadInfo info;
    GroupInfo group;
    if (GetThreadInfo(thread, &info) || GetThreadGroupInfo(info.group, &group)) return true;
    bool is_of_jvm = !group.parent || (group.name && !strcmp(group.name, "InnocuousThreadGroup"));
    Deallocate(info.name);
    Deallocate(group.name);
    return !is_of_jvm && !is_called_from(2, "runHooks");
}

static void add_application_thread(Object thread) {
    SetTag(thread, APPLICATION_TAG);
    if (++application_threads == 2) announce_alone(false);
}

/* The event for a thread's start would come too late, because its parent may go on before it. */
static void start_thread(Jni jni, Object thread) {
    if (application_threads && is_of_application(thread)) add_application_thread(thread);
    start_natively(jni, thread);
}

static void on_thread_end(Jvmti env, Jni jni, Object thread) {
    int64_t tag = 0;
    calls.count = 0;
    GetTag(thread, &tag);
    if (tag == APPLICATION_TAG && --application_threads == 1) announce_alone(true);
}

static void park(Jni jni, Object unsafe, bool is_absolute, int64_t time) {
    note_callers(false);
    park_natively(jni, unsafe, is_absolute, time);
    forget_callers();
}

static void on_monitor_wait(void) {
    note_callers(false);
}

static void on_contended_monitor(void) {
    note_callers(true);
}

/* Wrap Thread.start0 and Unsafe.park. The JVM binds both before any other method of these names. */
static void on_native_method(Jvmti env, Jni jni, Object thread, MethodId method, void *address, void **replacement) {
    char *name;
    if (GetMethodName(method, &name, NULL, NULL)) return;
    if (!start_natively && !strcmp(name, "start0")) {
        start_natively = address;
        *replacement = start_thread;
    } else if (!park_natively && !strcmp(name, "park")) {
        park_natively = address;
        *replacement = park;
    }
    Deallocate(name);
}

static Object field_of(Jni jni, Object object, const char *name, const char *type) {
    void *field = object ? GetFieldID(jni, GetObjectClass(jni, object), name, type) : NULL;
    if (!field) ExceptionClear(jni);
    return field ? GetObjectField(jni, object, field) : NULL;
}

/* Read the path of the file or the directory from which a class is loaded. It runs no Java, which would load classes.
 */
static bool read_location(Jni jni, Object domain, char *location) {
    Object source = field_of(jni, domain, "codesource", "Ljava/security/CodeSource;");
    Object path = field_of(jni, field_of(jni, source, "location", "Ljava/net/URL;"), "file", "Ljava/lang/String;");
    const char *text = path ? GetStringUTFChars(jni, path, NULL) : NULL;
    if (!text) return false;
    snprintf(location, LOCATION_BYTES, "%s", text);
    ReleaseStringUTFChars(jni, path, text);
    return true;
}

static bool ends_with(const char *text, const char *end) {
    return strlen(text) >= strlen(end) && !strcmp(text + strlen(text) - strlen(end), end);
}

static bool is_main(const char *name, const char *location) {
    if (ends_with(main_name, ".jar")) return ends_with(location, strrchr(main_name, '/') ?: main_name);
    size_t i = 0;
    while (name[i] && (name[i] == '/' ? '.' : name[i]) == main_name[i]) i++;
    return !name[i] && !main_name[i];
}

static bool is_installed(const char *location) {
    bool is_of_system = !strncmp(location, "/usr/share/", strlen("/usr/share/"));
    return is_of_system || strstr(location, "/.m2/") || strstr(location, "/.gradle/") ||
           strstr(location, "/seatrial/java/");
}

/* The project's classes are in directories, in source files that `java` compiles, in the JAR files that Maven and
 * Gradle build, or in the one that has the main class. The location of a module of the JDK is only its name. */
static bool is_own(const char *name, char *location) {
    if (*location != '/' || is_installed(location)) return false;
    if (ends_with(location, "/") || ends_with(location, ".java")) return true;
    if (!main_location && is_main(name, location)) main_location = strdup(location);
    if (main_location && !strcmp(location, main_location)) return true;
    *strrchr(location, '/') = 0;
    return ends_with(location, "/target") || ends_with(location, "/build/libs");
}

static void on_class_file(Jvmti env, Jni jni, Object redefined, Object loader, const char *name, Object domain,
                          int size, const uint8_t *bytes, int *new_size, uint8_t **new_bytes) {
    char location[LOCATION_BYTES];
    if (!loader || !name || !read_location(jni, domain, location) || !is_own(name, location)) return;
    has_own_classes = true;
    Buffer output = {0};
    if (rewrite_class(name, (Reader){bytes, bytes + size, false}, &output) && !Allocate(output.size, new_bytes)) {
        memcpy(*new_bytes, output.bytes, output.size);
        *new_size = output.size;
        has_places = true;
    }
    free(output.bytes);
}

static void on_death(void) {
    if (has_own_classes && !has_places)
        announce_runtime("its classes have no line numbers; compile them with javac -g");
}

/* Without the agent, nothing shows which threads are the JVM's own. */
static void give_up(const char *problem) {
    announce_runtime(problem);
    announce_alone(false);
}

static void on_init(Jvmti env, Jni jni, Object thread) {
    SetEventNotificationMode(false, NATIVE_METHOD_BIND, NULL);
    if (!start_natively || !DefineClass(jni, HOOK_CLASS, NULL, hook_class, sizeof hook_class - 1)) {
        ExceptionClear(jni);
        return give_up("Seatrial's agent does not work in this JVM; use OpenJDK 17 or later");
    }
    if (GetSystemProperty("sun.java.command", &main_name)) main_name = strdup("");
    main_name[strcspn(main_name, " ")] = 0;
    add_application_thread(thread);
    static const int events[] = {VM_DEATH,
                                 THREAD_END,
                                 CLASS_FILE_LOAD_HOOK,
                                 MONITOR_WAIT,
                                 MONITOR_WAITED,
                                 MONITOR_CONTENDED_ENTER,
                                 MONITOR_CONTENDED_ENTERED};
    for (size_t i = 0; i < sizeof events / sizeof *events; i++) SetEventNotificationMode(true, events[i], NULL);
}

/* An agent that can retransform classes sees them after those that cannot, so JaCoCo still gets the original bytes. */
EXPORTED int Agent_OnLoad(Vm vm) {
    static const uint64_t capabilities[2] = {1ul << CAN_TAG_OBJECTS | 1ul << CAN_GET_LINE_NUMBERS |
                                             1ul << CAN_GENERATE_MONITOR_EVENTS |
                                             1ul << CAN_GENERATE_NATIVE_METHOD_BIND_EVENTS |
                                             1ul << CAN_RETRANSFORM_CLASSES | 1ul << CAN_GENERATE_EARLY_VMSTART};
    static void *const callbacks[END_OF_EVENTS] = {
        [VM_INIT] = on_init,
        [VM_DEATH] = on_death,
        [THREAD_END] = on_thread_end,
        [CLASS_FILE_LOAD_HOOK] = on_class_file,
        [NATIVE_METHOD_BIND] = on_native_method,
        [MONITOR_WAIT] = on_monitor_wait,
        [MONITOR_WAITED] = forget_callers,
        [MONITOR_CONTENDED_ENTER] = on_contended_monitor,
        [MONITOR_CONTENDED_ENTERED] = forget_callers,
    };
    if (jvmti) return 0; /* A parent has passed its own arguments on. */
    if (GetEnv(vm, &jvmti, JVMTI_VERSION_9) || AddCapabilities(capabilities) ||
        SetEventCallbacks(callbacks + FIRST_EVENT, (END_OF_EVENTS - FIRST_EVENT) * sizeof *callbacks) ||
        SetEventNotificationMode(true, NATIVE_METHOD_BIND, NULL) || SetEventNotificationMode(true, VM_INIT, NULL)) {
        give_up("this JVM lacks features that Seatrial's agent needs; use OpenJDK 17 or later");
        return 0;
    }
    announce_runtime(NULL);
    announce_alone(true);
    return 0;
}
