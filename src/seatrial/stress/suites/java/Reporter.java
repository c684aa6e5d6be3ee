package seatrial;

import java.io.FileDescriptor;
import java.io.FileOutputStream;
import java.io.IOException;
import java.io.PrintStream;
import java.io.UncheckedIOException;
import java.net.URL;
import java.nio.charset.StandardCharsets;
import java.util.Collection;
import java.util.HashSet;
import java.util.LinkedHashSet;
import java.util.Set;

/** Writes the events that reports.py reads. A test with parameters starts and ends once for each of them. */
final class Reporter {
    private static final int MESSAGE_CHARACTERS_MAX = 2000;
    private static final int CAUSES_MAX = 20;

    private final FileOutputStream events = new FileOutputStream(FileDescriptor.out);
    private final PrintStream errors = System.err;
    private final Set<String> running = new LinkedHashSet<>();
    private final Set<String> passed = new HashSet<>();
    private final Set<String> ended = new HashSet<>();
    private boolean hasFailed;
    private boolean hasFinished;

    Reporter() {
        write("began", "", "", "", "", 0);
    }

    /** Report a test, with the class that must be given to run it. That may be an enclosing class or a suite. */
    synchronized void listed(String test, String className) {
        write("listed", test, "", "", className, 0);
    }

    synchronized void started(String test) {
        if (running.add(test)) write("started", test, "", "", "", 0);
    }

    synchronized void passed(String test, String subtest) {
        if (!subtest.isEmpty()) write("passed", test, subtest, "", "", 0);
        passed.add(test);
        end(test);
    }

    /** A test counts as skipped only if none of its parameters has passed. */
    synchronized void skipped(String test) {
        end(test);
    }

    synchronized void failed(String test, String subtest, Throwable error) {
        hasFailed = true;
        errors.println((test.isEmpty() ? "The tests" : test.concat(subtest)).concat(" failed:"));
        error.printStackTrace(errors);
        Throwable cause = innermostOwnCause(error);
        StackTraceElement frame = ownFrameOf(cause);
        String message = cause.toString();
        message = message.substring(0, Math.min(message.length(), MESSAGE_CHARACTERS_MAX));
        if (frame == null) write("failed", test, subtest, message, "", 0);
        else write("failed", test, subtest, message, fileOf(frame), frame.getLineNumber());
        if (!subtest.isEmpty()) end(test);
        running.remove(test);
        ended.add(test);
    }

    /** Report the failure of a class. It is that of each test which it has kept from running, or else of no test. */
    synchronized void failedAround(Collection<String> tests, Throwable error) {
        Set<String> prevented = new LinkedHashSet<>(tests);
        prevented.removeAll(ended);
        if (prevented.isEmpty()) prevented.add("");
        for (String test : prevented) failed(test, "", error);
    }

    synchronized void skippedAround(Collection<String> tests) {
        for (String test : tests) {
            if (!ended.contains(test)) skipped(test);
        }
    }

    /** Return the exit status. */
    synchronized int finish() {
        hasFinished = true;
        return hasFailed ? 1 : 0;
    }

    /** Fail if a test has called System.exit, as the build tools do. */
    synchronized void rejectEarlyExit() {
        if (hasFinished) return;
        String test = running.isEmpty() ? "" : running.iterator().next();
        write("failed", test, "", "the JVM was told to exit before its tests had ended", "", 0);
        Runtime.getRuntime().halt(1);
    }

    private void end(String test) {
        write(passed.contains(test) ? "passed" : "skipped", test, "", "", "", 0);
        running.remove(test);
        ended.add(test);
    }

    /** The exception of another thread is usually the cause of the one that the test has thrown. */
    private static Throwable innermostOwnCause(Throwable error) {
        Throwable innermost = error;
        Throwable cause = error.getCause();
        for (int depth = 0; cause != null && depth < CAUSES_MAX; depth++, cause = cause.getCause()) {
            if (ownFrameOf(cause) != null) innermost = cause;
        }
        return innermost;
    }

    /** Return the innermost frame of a class that is in a directory, as the module's own classes are. */
    private static StackTraceElement ownFrameOf(Throwable error) {
        for (StackTraceElement frame : error.getStackTrace()) {
            if (frame.getFileName() == null || frame.getLineNumber() <= 0) continue;
            URL location = ClassLoader.getSystemResource(frame.getClassName().replace('.', '/').concat(".class"));
            if (location != null && location.getProtocol().equals("file")) return frame;
        }
        return null;
    }

    /** Return the path of a source file below its source root. */
    private static String fileOf(StackTraceElement frame) {
        String className = frame.getClassName();
        return className.substring(0, className.lastIndexOf('.') + 1).replace('.', '/').concat(frame.getFileName());
    }

    private void write(String event, String test, String subtest, String message, String file, int line) {
        StringBuilder text = new StringBuilder("\u001eseatrial {\"line\":").append(line);
        appendField(text, "event", event);
        appendField(text, "test", test);
        appendField(text, "subtest", subtest);
        appendField(text, "message", message);
        appendField(text, "file", file);
        try {
            events.write(text.append("}\n").toString().getBytes(StandardCharsets.UTF_8));
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    private static void appendField(StringBuilder text, String name, String value) {
        text.append(",\"").append(name).append("\":\"");
        for (char character : value.toCharArray()) {
            if (character == '"' || character == '\\') text.append('\\').append(character);
            else if (character < ' ') text.append(String.format("\\u%04x", (int) character));
            else text.append(character);
        }
        text.append('"');
    }
}
