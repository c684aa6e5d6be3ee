package seatrial;

import java.lang.reflect.Method;
import java.util.ArrayList;
import java.util.List;
import java.util.regex.Pattern;

/**
 * Decides which tests the user has selected. A test's name is CLASS#METHOD. These settings have the filters:
 *
 * <pre>
 * surefire-tests                     the value of -Dtest
 * surefire-methods                   its part after the #, which Surefire passes before version 2.19
 * gradle-tests                       a value of --tests
 * gradle-included, gradle-excluded   a pattern of the task's own filter
 * </pre>
 */
final class Selection {
    private static final String[] RESOLVERS = {
        "org.apache.maven.surefire.api.testset.TestListResolver", "org.apache.maven.surefire.testset.TestListResolver"
    };

    private final Settings settings;
    private final Object resolver;

    Selection(Settings settings) throws ReflectiveOperationException {
        this.settings = settings;
        this.resolver = settings.has("surefire-tests") ? resolverOf(settings.all("surefire-tests").get(0)) : null;
    }

    /** Return the name of a test without its parameters. */
    static String nameOf(String className, String method) {
        int bracket = method.indexOf('[');
        return className + "#" + (bracket > 0 ? method.substring(0, bracket).trim() : method);
    }

    boolean accepts(String className, String method) {
        if (settings.has("only") && !settings.all("only").contains(nameOf(className, method))) return false;
        return surefireAccepts(className, method) && gradleAccepts(className, method);
    }

    /** Return Surefire's own filter. Surefire has already chosen the classes, so only methods need one. */
    private static Object resolverOf(String patterns) throws ReflectiveOperationException {
        if (!patterns.contains("#")) return null;
        for (String name : RESOLVERS) {
            if (ClassLoader.getSystemResource(name.replace('.', '/') + ".class") != null) {
                return Class.forName(name).getConstructor(String.class).newInstance(patterns);
            }
        }
        throw new ClassNotFoundException("this version of Surefire has no known filter for " + patterns);
    }

    private boolean surefireAccepts(String className, String method) {
        for (String patterns : settings.all("surefire-methods")) {
            if (!matchesOldSurefire(patterns, className, method)) return false;
        }
        if (resolver == null) return true;
        try {
            String file = className.replace('.', '/') + ".class";
            Method shouldRun = resolver.getClass().getMethod("shouldRun", String.class, String.class);
            return (Boolean) shouldRun.invoke(resolver, file, method);
        } catch (ReflectiveOperationException error) {
            throw new IllegalStateException("Surefire's filter has failed", error);
        }
    }

    /** The patterns are either one method, or a list such as A#one+two,B#three,C. */
    private static boolean matchesOldSurefire(String patterns, String className, String method) {
        if (!patterns.contains("#")) return matchesAny(patterns.split("\\+"), method);
        for (String pattern : patterns.split(",")) {
            String[] parts = pattern.trim().split("#", 2);
            boolean isOfClass = matches(parts[0], className) || matches("*." + parts[0], className);
            if (isOfClass && (parts.length == 1 || matchesAny(parts[1].split("\\+"), method))) return true;
        }
        return false;
    }

    private boolean gradleAccepts(String className, String method) {
        for (String name : new String[] {"gradle-tests", "gradle-included"}) {
            if (settings.has(name) && !matchesGradle(settings.all(name), className, method)) return false;
        }
        return !matchesGradle(settings.all("gradle-excluded"), className, method);
    }

    /** A pattern names a method, its class or an enclosing class. With a capital first letter, it omits the package. */
    private static boolean matchesGradle(List<String> patterns, String className, String method) {
        for (String pattern : patterns) {
            boolean omitsPackage = !pattern.isEmpty() && Character.isUpperCase(pattern.charAt(0));
            String name = omitsPackage ? className.substring(className.lastIndexOf('.') + 1) : className;
            List<String> candidates = new ArrayList<>();
            candidates.add(name + "." + method);
            candidates.add(nameOf(name, method).replace('#', '.'));
            for (int end = name.length(); end > 0; end = name.lastIndexOf('$', end - 1)) {
                candidates.add(name.substring(0, end));
            }
            for (String candidate : candidates) {
                if (matches(pattern, candidate)) return true;
            }
        }
        return false;
    }

    private static boolean matchesAny(String[] patterns, String text) {
        for (String pattern : patterns) {
            if (matches(pattern, text)) return true;
        }
        return false;
    }

    /** In a pattern, * stands for any text. */
    private static boolean matches(String pattern, String text) {
        return text.matches(Pattern.quote(pattern).replace("*", "\\E.*\\Q"));
    }
}
