package seatrial;

import java.io.StringReader;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import org.junit.platform.engine.FilterResult;
import org.junit.platform.engine.TestDescriptor;
import org.junit.platform.engine.TestExecutionResult;
import org.junit.platform.engine.TestSource;
import org.junit.platform.engine.discovery.DiscoverySelectors;
import org.junit.platform.engine.support.descriptor.ClassSource;
import org.junit.platform.engine.support.descriptor.MethodSource;
import org.junit.platform.launcher.EngineFilter;
import org.junit.platform.launcher.LauncherDiscoveryRequest;
import org.junit.platform.launcher.PostDiscoveryFilter;
import org.junit.platform.launcher.TagFilter;
import org.junit.platform.launcher.TestExecutionListener;
import org.junit.platform.launcher.TestIdentifier;
import org.junit.platform.launcher.TestPlan;
import org.junit.platform.launcher.core.LauncherDiscoveryRequestBuilder;
import org.junit.platform.launcher.core.LauncherFactory;

/** Runs the tests of JUnit 5 and later, and of the other engines of the JUnit Platform. */
final class JunitPlatform implements Launcher.Framework, PostDiscoveryFilter, TestExecutionListener {
    /** The name of each leaf of the discovery, by its unique ID. Parameters and dynamic tests appear below it later. */
    private final Map<String, String> names = new HashMap<>();

    private Selection selection;
    private Reporter reporter;
    private TestPlan plan;

    @Override
    public void run(Settings settings, Selection selection, Reporter reporter) throws Exception {
        this.selection = selection;
        this.reporter = reporter;
        org.junit.platform.launcher.Launcher launcher = LauncherFactory.create();
        if (!settings.has("list")) {
            launcher.execute(requestFor(settings.classes("class"), settings), this);
            return;
        }
        for (Class<?> candidate : settings.classes("class")) {
            plan = launcher.discover(requestFor(Collections.singletonList(candidate), settings));
            for (TestIdentifier engine : plan.getRoots()) {
                for (String test : testsBelow(engine)) reporter.listed(test, candidate.getName());
            }
        }
    }

    private LauncherDiscoveryRequest requestFor(List<Class<?>> classes, Settings settings) throws Exception {
        LauncherDiscoveryRequestBuilder request = LauncherDiscoveryRequestBuilder.request().filters(this);
        for (Class<?> candidate : classes) request.selectors(DiscoverySelectors.selectClass(candidate));
        if (settings.has("tag")) request.filters(TagFilter.includeTags(settings.all("tag")));
        if (settings.has("excluded-tag")) request.filters(TagFilter.excludeTags(settings.all("excluded-tag")));
        if (settings.has("engine")) request.filters(EngineFilter.includeEngines(settings.all("engine")));
        if (settings.has("excluded-engine")) {
            request.filters(EngineFilter.excludeEngines(settings.all("excluded-engine")));
        }
        Properties parameters = new Properties();
        for (String text : settings.all("parameters")) parameters.load(new StringReader(text));
        for (String name : parameters.stringPropertyNames()) {
            request.configurationParameter(name, parameters.getProperty(name));
        }
        return request.build();
    }

    @Override
    public FilterResult apply(TestDescriptor descriptor) {
        if (descriptor.isRoot() || !descriptor.getChildren().isEmpty()) return FilterResult.included("a container");
        TestSource source = descriptor.getSource().orElse(null);
        boolean isMethod = source instanceof MethodSource;
        String className = isMethod ? ((MethodSource) source).getClassName() : classAround(descriptor);
        String method = isMethod ? ((MethodSource) source).getMethodName() : descriptor.getDisplayName();
        names.put(descriptor.getUniqueId().toString(), Selection.nameOf(className, method));
        return FilterResult.includedIf(selection.accepts(className, method));
    }

    /** Return the nearest class around a test that is not a method, or else the name of its engine. */
    private static String classAround(TestDescriptor descriptor) {
        TestSource source = descriptor.getSource().orElse(null);
        if (source instanceof ClassSource) return ((ClassSource) source).getClassName();
        return descriptor.isRoot() ? descriptor.getDisplayName() : classAround(descriptor.getParent().get());
    }

    @Override
    public void testPlanExecutionStarted(TestPlan plan) {
        this.plan = plan;
    }

    @Override
    public void executionStarted(TestIdentifier identifier) {
        String test = testOf(identifier);
        if (test != null) reporter.started(test);
    }

    @Override
    public void executionSkipped(TestIdentifier identifier, String reason) {
        String test = testOf(identifier);
        if (test != null) reporter.skipped(test);
        else reporter.skippedAround(testsBelow(identifier));
    }

    @Override
    public void executionFinished(TestIdentifier identifier, TestExecutionResult result) {
        String test = testOf(identifier);
        if (result.getStatus() == TestExecutionResult.Status.FAILED) {
            Throwable error = result.getThrowable().orElse(new AssertionError("the test failed"));
            if (test != null) reporter.failed(test, subtestOf(identifier), error);
            else reporter.failedAround(testsBelow(identifier), error);
        } else if (result.getStatus() == TestExecutionResult.Status.ABORTED) {
            executionSkipped(identifier, "");
        } else if (test != null && identifier.isTest()) {
            reporter.passed(test, subtestOf(identifier));
        } else if (test != null) {
            reporter.skipped(test); // A container has passed only if one of its tests has.
        }
    }

    /** Return the name of the test to which a node belongs, or null if the node is above the tests. */
    private String testOf(TestIdentifier identifier) {
        String name = names.get(identifier.getUniqueId());
        if (name != null || !plan.getParent(identifier).isPresent()) return name;
        return testOf(plan.getParent(identifier).get());
    }

    /** Return the numbers of a parameter or a dynamic test, such as [2]. Its display name may differ between runs. */
    private static String subtestOf(TestIdentifier identifier) {
        String name = identifier.getLegacyReportingName();
        int bracket = name.indexOf('[', name.lastIndexOf(")[") + 1);
        return bracket < 0 || name.endsWith(")") ? "" : name.substring(bracket);
    }

    private List<String> testsBelow(TestIdentifier container) {
        List<String> tests = new ArrayList<>();
        for (TestIdentifier identifier : plan.getDescendants(container)) {
            if (names.containsKey(identifier.getUniqueId())) tests.add(names.get(identifier.getUniqueId()));
        }
        return tests;
    }
}
