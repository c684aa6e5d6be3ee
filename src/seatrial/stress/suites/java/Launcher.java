package seatrial;

import java.util.Map;

/**
 * Lists or runs the tests of one JVM of Maven or Gradle. Its arguments are {@link Settings}.
 *
 * <p>These sources are compiled against the project's own test framework, so they use only Java 8 and old interfaces.
 */
public final class Launcher {
    private static final String PROPERTY_VARIABLE = "SEATRIAL_PROPERTY_";

    /** The adapter of one test framework. */
    interface Framework {
        void run(Settings settings, Selection selection, Reporter reporter) throws Exception;
    }

    public static void main(String[] arguments) {
        Reporter reporter = new Reporter();
        Runtime.getRuntime().addShutdownHook(new Thread(reporter::rejectEarlyExit));
        try {
            run(new Settings(arguments), reporter);
        } catch (Throwable error) {
            reporter.failed("", "", error);
        }
        System.exit(reporter.finish());
    }

    private static void run(Settings settings, Reporter reporter) throws Exception {
        for (String property : settings.all("property")) {
            String[] parts = property.split("=", 2);
            System.setProperty(parts[0], parts[1]);
        }
        for (Map.Entry<String, String> variable : System.getenv().entrySet()) {
            if (variable.getKey().startsWith(PROPERTY_VARIABLE)) {
                System.setProperty(variable.getKey().substring(PROPERTY_VARIABLE.length()), variable.getValue());
            }
        }
        if (settings.has("assertions")) {
            ClassLoader.getSystemClassLoader().setDefaultAssertionStatus(true);
        }
        Selection selection = new Selection(settings);
        for (String name : settings.all("framework")) {
            Framework framework = (Framework) Class.forName("seatrial." + name).getDeclaredConstructor().newInstance();
            framework.run(settings, selection, reporter);
        }
        // TestNG 6 lists the tests of a disabled class, and then omits them.
        reporter.skippedAround(settings.all("only"));
    }
}
