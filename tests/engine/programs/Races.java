import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.locks.ReentrantLock;

/** Usage: java Races CASE. A comment marks each line that a test expects. */
public class Races {
    static int count;
    static volatile boolean isDone;
    static final Map<String, Integer> counts = new ConcurrentHashMap<>(Map.of("key", 0));
    static final Object monitor = new Object();
    static final ReentrantLock lock = new ReentrantLock();
    static final CountDownLatch bothLocked = new CountDownLatch(2);

    static void increment() {
        count++; /* increment */
    }

    static void update() {
        counts.put("key", counts.get("key") + 1); /* update */
    }

    static synchronized void incrementSafely() {
        increment();
    }

    static void meet() {
        bothLocked.countDown();
        while (bothLocked.getCount() > 0) Thread.yield();
    }

    static void takeMonitorFirst() {
        synchronized (monitor) {
            meet();
            lock.lock(); /* lock */
        }
    }

    static void takeLockFirst() {
        lock.lock();
        meet();
        synchronized (monitor) { /* monitor */
            count++;
        }
    }

    static void spin() {
        while (!isDone) {}
    }

    static void runBoth(Runnable first, Runnable second) throws InterruptedException {
        Thread[] threads = {new Thread(first), new Thread(second)};
        for (Thread thread : threads) thread.start();
        for (Thread thread : threads) thread.join(); /* join */
    }

    /** Use each kind of jump, and each kind of stack map frame. */
    static String compute(int number) {
        long sum = 0;
        for (int i = 0; i < number; i += 200) {
            switch (i / 200) {
                case 0 -> sum += 1;
                case 1 -> sum += 2;
                case 2 -> sum += 3;
                default -> sum += switch (i) {
                    case 600 -> 5;
                    case 70000 -> 6;
                    default -> 7;
                };
            }
        }
        try {
            return
                new StringBuilder(
                    sum > 10
                        ? "many"
                        : null).append(sum).toString();
        } catch (NullPointerException error) {
            return "line " + error.getStackTrace()[error.getStackTrace().length - 2].getLineNumber();
        } finally {
            count = 2;
        }
    }

    public static void main(String[] arguments) throws Exception {
        switch (arguments[0]) {
            case "increment" -> runBoth(Races::increment, Races::increment);
            case "update" -> runBoth(Races::update, Races::update);
            case "safe" -> runBoth(Races::incrementSafely, Races::incrementSafely);
            case "deadlock" -> runBoth(Races::takeMonitorFirst, Races::takeLockFirst);
            case "spin" -> runBoth(Races::spin, () -> { count = 2; isDone = true; });
            case "sequential" -> {
                Runtime.getRuntime().addShutdownHook(new Thread(() -> {}));
                System.out.println(compute(1000) + " " + compute(300));
            }
        }
        System.exit(count + counts.get("key") == 2 ? 0 : 1);
    }
}
