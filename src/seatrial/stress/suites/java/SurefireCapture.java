package seatrial;

import java.io.File;
import java.io.FileInputStream;
import java.io.FileOutputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.lang.instrument.Instrumentation;
import java.lang.management.ManagementFactory;
import java.nio.file.Files;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Properties;
import java.util.TreeSet;

/**
 * An agent for the JVMs of a Maven build. In one that Surefire or Failsafe has forked, it passes the equivalent command
 * of {@link Launcher} to capture.py. It then removes the tests from the fork's configuration, and the build goes on.
 */
public final class SurefireCapture {
    private static final String[][] LISTS = {
        {"groups", "tag"},
        {"excludegroups", "excluded-tag"},
        {"includejunit5engines", "engine"},
        {"excludejunit5engines", "excluded-engine"},
        {"listener", "listener"},
    };
    private static final String[][] TEXTS = {
        {"requestedTest", "surefire-tests"},
        {"requestedTestMethod", "surefire-methods"},
        {"configurationParameters", "parameters"},
    };

    public static void premain(String unused, Instrumentation instrumentation) throws Exception {
        String main = System.getProperty("sun.java.command", "");
        if (!main.contains("surefirebooter") && !main.contains("surefire.booter.ForkedBooter")) {
            instrumentation.addTransformer(new NoTestsAllowed());
            return;
        }
        List<File> files = configurationFiles();
        Properties fork = load(files.get(0));
        List<String> command = new ArrayList<>(Arrays.asList(System.getenv("SEATRIAL_RUNNER").split(" ")));
        command.add(System.getProperty("java.home") + "/bin/java");
        command.addAll(jvmArguments());
        command.addAll(Arrays.asList("-cp", classPath(fork), "seatrial.Launcher"));
        command.addAll(settings(fork));
        Properties system = files.size() > 1 ? load(files.get(1)) : new Properties();
        for (String name : new TreeSet<>(system.stringPropertyNames())) {
            command.add("property=" + name + "=" + system.getProperty(name));
        }
        if (new ProcessBuilder(command).start().waitFor() != 0) throw new IOException("Seatrial did not get the tests");
        removeTests(fork, files.get(0));
    }

    /** Return the files of the fork's configuration and of its system properties, which are its last arguments. */
    private static List<File> configurationFiles() throws IOException {
        List<File> files = new ArrayList<>();
        File directory = null;
        byte[] commandLine = Files.readAllBytes(new File("/proc/self/cmdline").toPath());
        for (String argument : new String(commandLine, System.getProperty("sun.jnu.encoding")).split("\0")) {
            File file = new File(argument);
            if (file.isDirectory()) directory = file;
            else if (file.getName().matches("surefire.*tmp")) {
                files.add(file.isAbsolute() ? file : new File(directory, argument));
            }
        }
        return files;
    }

    /** Return the arguments of the JVM, without those of JAVA_TOOL_OPTIONS. This agent is the last of those. */
    private static List<String> jvmArguments() {
        List<String> arguments = new ArrayList<>();
        for (String argument : ManagementFactory.getRuntimeMXBean().getInputArguments()) {
            if (argument.startsWith("-javaagent:") && argument.endsWith("=seatrial")) arguments.clear();
            else arguments.add(argument);
        }
        return arguments;
    }

    private static String classPath(Properties fork) {
        if (System.getProperty("jdk.module.path") != null) return System.getProperty("java.class.path");
        List<String> entries = numbered(fork, "classPathUrl.");
        entries.addAll(numbered(fork, "surefireClassPathUrl."));
        return String.join(":", entries);
    }

    private static List<String> settings(Properties fork) {
        List<String> settings = new ArrayList<>();
        File reports = new File(fork.getProperty("reportsDirectory", ""));
        String group = new File("").getAbsoluteFile().getName();
        if (reports.getName().startsWith("failsafe")) group += " (Failsafe)";
        List<String> classes = numbered(fork, "tc.");
        String ownFork = fork.getProperty("forkTestSet", ""); // With reuseForks=false, it is java.lang.Class|NAME.
        if (ownFork.startsWith("java.lang.Class|")) {
            classes = Arrays.asList(ownFork.substring(ownFork.indexOf('|') + 1));
            group += " " + classes.get(0);
        }
        settings.add("group=" + group);
        for (String framework : frameworks(fork)) settings.add("framework=" + framework);
        if (fork.containsKey("testng.version")) settings.add("excluded-engine=testng");
        for (String name : classes) settings.add("class=" + name);
        for (String file : numbered(fork, "testSuiteXmlFiles")) settings.add("suite=" + file);
        if (Boolean.parseBoolean(fork.getProperty("enableAssertions"))) settings.add("assertions=true");
        for (String[] names : LISTS) {
            for (String value : fork.getProperty(names[0], "").split(",")) {
                if (!value.trim().isEmpty()) settings.add(names[1] + "=" + value.trim());
            }
        }
        for (String[] names : TEXTS) {
            if (!fork.getProperty(names[0], "").isEmpty()) settings.add(names[1] + "=" + fork.getProperty(names[0]));
        }
        return settings;
    }

    /** Surefire's provider for TestNG also runs JUnit 4. From version 3.6, that of the JUnit Platform runs TestNG. */
    private static List<String> frameworks(Properties fork) {
        String provider = fork.getProperty("providerConfiguration");
        if (provider.endsWith("JUnitPlatformProvider")) {
            if (!fork.containsKey("testng.version")) return Arrays.asList("JunitPlatform");
            boolean hasJunit = classPath(fork).matches(".*/junit-(jupiter|vintage)-engine.*");
            return hasJunit ? Arrays.asList("TestNg", "JunitPlatform") : Arrays.asList("TestNg");
        }
        if (provider.matches(".*\\.JUnit(4|Core)Provider")) return Arrays.asList("Junit4");
        if (!provider.endsWith("TestNGProvider")) return Arrays.asList(provider);
        boolean runsJunit = classPath(fork).contains("/junit/junit/4")
                && !fork.getProperty("junit", "").equals("false")
                && !fork.containsKey("testSuiteXmlFiles0");
        return runsJunit ? Arrays.asList("TestNg", "Junit4") : Arrays.asList("TestNg");
    }

    private static void removeTests(Properties fork, File file) throws IOException {
        for (String name : fork.stringPropertyNames()) {
            if (name.matches("tc\\.\\d+|testSuiteXmlFiles\\d+|forkTestSet")) fork.remove(name);
        }
        fork.setProperty("preferTestsFromInStream", "false");
        try (OutputStream stream = new FileOutputStream(file)) {
            fork.store(stream, null);
        }
    }

    private static List<String> numbered(Properties properties, String prefix) {
        List<String> values = new ArrayList<>();
        for (int i = 0; properties.containsKey(prefix + i); i++) values.add(properties.getProperty(prefix + i));
        return values;
    }

    private static Properties load(File file) throws IOException {
        Properties properties = new Properties();
        try (InputStream stream = new FileInputStream(file)) {
            properties.load(stream);
        }
        return properties;
    }
}
