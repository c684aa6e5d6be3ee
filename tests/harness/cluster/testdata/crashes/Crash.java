// Ends with one of two bugs, in one of several ways. Usage: Crash SHAPE vote|index
import java.util.concurrent.CompletableFuture;

public class Crash {
    static String message = "the log has a gap";

    static void vote() { throw new IllegalStateException(message); }

    static void index() { java.util.Objects.requireNonNull(null, message); }

    static void wrap(Runnable inner, int times) {
        try {
            if (times > 1) wrap(inner, times - 1); else inner.run();
        } catch (RuntimeException cause) {
            throw new RuntimeException("cannot start", cause);
        }
    }

    static void close() { throw new Error("cannot close", new Error("already closed")); }

    public static void main(String[] words) throws Exception {
        Runnable bug = words[1].equals("vote") ? Crash::vote : Crash::index;
        if (words[0].startsWith("lines")) message += "\nan entry has an error\n\n  and more".repeat(4);
        switch (words[0]) {
            case "quoted": message += "\nParseError: at offset 3"; wrap(bug, 1); break;
            case "printed":
                try { bug.run(); } catch (Exception error) { error.printStackTrace(); }
                System.err.println("FATAL cannot recover");
                System.exit(1);
            case "deep": wrap(bug, 30); break;
            case "lines_promise": CompletableFuture.runAsync(bug).join(); break;
            case "suppressed": try (AutoCloseable log = Crash::close) { bug.run(); } break;
            case "wrapped_in_thread": new Thread(() -> wrap(bug, 2)).start(); break;
            case "lines_in_thread": new Thread(bug).start(); break;
            default: bug.run();
        }
    }
}
