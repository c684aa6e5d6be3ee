package seatrial;

import java.util.ArrayList;
import java.util.List;

/**
 * The arguments of the launcher. Each is NAME=VALUE, and a name may occur several times.
 *
 * <pre>
 * framework                  the class of an adapter
 * class, suite               a class that may have tests; an XML file of TestNG
 * list                       only list the tests
 * only                       run only the test with this name
 * property, assertions       a system property, as NAME=VALUE; enable assertions
 * tag, excluded-tag          a tag of the JUnit Platform, a category of JUnit 4, or a group of TestNG
 * engine, excluded-engine    an engine of the JUnit Platform
 * parameters                 the configuration of the JUnit Platform, as the text of a properties file
 * listener                   the class of a listener of JUnit 4 or TestNG
 * </pre>
 *
 * {@link Selection} reads the build tools' filters.
 */
final class Settings {
    private final String[] arguments;

    Settings(String[] arguments) {
        this.arguments = arguments;
    }

    List<String> all(String name) {
        String prefix = name.concat("=");
        List<String> values = new ArrayList<>();
        for (String argument : arguments) {
            if (argument.startsWith(prefix)) values.add(argument.substring(prefix.length()));
        }
        return values;
    }

    boolean has(String name) {
        return !all(name).isEmpty();
    }

    /** Load the named classes, but do not initialize them. */
    List<Class<?>> classes(String name) throws ClassNotFoundException {
        List<Class<?>> classes = new ArrayList<>();
        for (String value : all(name)) classes.add(Class.forName(value, false, ClassLoader.getSystemClassLoader()));
        return classes;
    }
}
