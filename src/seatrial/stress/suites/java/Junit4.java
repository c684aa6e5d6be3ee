package seatrial;

import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import junit.framework.TestCase;
import org.junit.Test;
import org.junit.experimental.categories.Category;
import org.junit.runner.Description;
import org.junit.runner.JUnitCore;
import org.junit.runner.Request;
import org.junit.runner.RunWith;
import org.junit.runner.Runner;
import org.junit.runner.manipulation.Filter;
import org.junit.runner.manipulation.NoTestsRemainException;
import org.junit.runner.notification.Failure;
import org.junit.runner.notification.RunListener;

/** Runs the tests of JUnit 4, and those in the style of JUnit 3. */
final class Junit4 extends RunListener implements Launcher.Framework {
    private final Set<Description> notPassed = Collections.synchronizedSet(new HashSet<>());
    private Reporter reporter;

    @Override
    public void run(Settings settings, Selection selection, Reporter reporter) throws Exception {
        this.reporter = reporter;
        JUnitCore core = new JUnitCore();
        core.addListener(this);
        for (Class<?> listener : settings.classes("listener")) {
            if (RunListener.class.isAssignableFrom(listener)) {
                core.addListener((RunListener) listener.getConstructor().newInstance());
            }
        }
        Filter filter = new Selected(selection, settings.classes("tag"), settings.classes("excluded-tag"));
        for (Class<?> candidate : settings.classes("class")) {
            if (!hasTests(candidate)) continue;
            Runner runner = Request.aClass(candidate).getRunner();
            if (!filter.shouldRun(runner.getDescription())) continue;
            try {
                filter.apply(runner);
            } catch (NoTestsRemainException none) {
                continue;
            }
            if (settings.has("list")) {
                for (String test : testsIn(runner.getDescription())) reporter.listed(test, candidate.getName());
            } else {
                core.run(Request.runner(runner));
            }
        }
    }

    private static boolean hasTests(Class<?> candidate) {
        if (Modifier.isAbstract(candidate.getModifiers())) return false;
        if (candidate.isAnnotationPresent(RunWith.class)) return true;
        if (TestCase.class.isAssignableFrom(candidate)) return !candidate.isAnonymousClass();
        for (Class<?> type = candidate; type != null; type = type.getSuperclass()) {
            for (Method method : type.getDeclaredMethods()) {
                boolean isSuite = method.getName().equals("suite") && Modifier.isStatic(method.getModifiers());
                if (isSuite || method.isAnnotationPresent(Test.class)) return true;
            }
        }
        return false;
    }

    /** The filter of the user's patterns and categories. */
    private static final class Selected extends Filter {
        private final Selection selection;
        private final List<Class<?>> included;
        private final List<Class<?>> excluded;

        Selected(Selection selection, List<Class<?>> included, List<Class<?>> excluded) {
            this.selection = selection;
            this.included = included;
            this.excluded = excluded;
        }

        @Override
        public boolean shouldRun(Description description) {
            for (Description child : description.getChildren()) {
                if (shouldRun(child)) return true;
            }
            return description.isTest()
                    && selection.accepts(description.getClassName(), methodOf(description))
                    && (included.isEmpty() || isInAny(included, description))
                    && !isInAny(excluded, description);
        }

        private static boolean isInAny(List<Class<?>> wanted, Description test) {
            if (wanted.isEmpty()) return false;
            Category ofClass = test.getTestClass() == null ? null : test.getTestClass().getAnnotation(Category.class);
            List<Class<?>> categories = new ArrayList<>();
            for (Category annotation : Arrays.asList(test.getAnnotation(Category.class), ofClass)) {
                if (annotation != null) categories.addAll(Arrays.asList(annotation.value()));
            }
            return wanted.stream().anyMatch(one -> categories.stream().anyMatch(one::isAssignableFrom));
        }

        @Override
        public String describe() {
            return "the selected tests";
        }
    }

    /** A class with @Ignore is described as one test without a method. */
    private static String methodOf(Description test) {
        return test.getMethodName() == null ? "classMethod" : test.getMethodName();
    }

    private static String nameOf(Description test) {
        return Selection.nameOf(test.getClassName(), methodOf(test));
    }

    private static String subtestOf(Description test) {
        int bracket = methodOf(test).indexOf('[');
        return bracket > 0 ? methodOf(test).substring(bracket) : "";
    }

    private static List<String> testsIn(Description description) {
        List<String> tests = new ArrayList<>();
        if (description.isTest()) tests.add(nameOf(description));
        for (Description child : description.getChildren()) tests.addAll(testsIn(child));
        return tests;
    }

    @Override
    public void testStarted(Description test) {
        notPassed.remove(test);
        reporter.started(nameOf(test));
    }

    @Override
    public void testFinished(Description test) {
        if (!notPassed.contains(test)) reporter.passed(nameOf(test), subtestOf(test));
    }

    @Override
    public void testFailure(Failure failure) {
        Description test = failure.getDescription();
        notPassed.add(test);
        if (test.isTest()) reporter.failed(nameOf(test), subtestOf(test), failure.getException());
        else reporter.failedAround(testsIn(test), failure.getException());
    }

    @Override
    public void testAssumptionFailure(Failure failure) {
        notPassed.add(failure.getDescription());
        testIgnored(failure.getDescription());
    }

    @Override
    public void testIgnored(Description test) {
        if (test.isTest()) reporter.skipped(nameOf(test));
        else reporter.skippedAround(testsIn(test));
    }
}
