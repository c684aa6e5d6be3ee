package seatrial;

import java.util.ArrayList;
import java.util.List;
import org.testng.IConfigurationListener;
import org.testng.IMethodInstance;
import org.testng.IMethodInterceptor;
import org.testng.ITestContext;
import org.testng.ITestListener;
import org.testng.ITestNGListener;
import org.testng.ITestNGMethod;
import org.testng.ITestResult;
import org.testng.TestNG;

/** Runs the tests of TestNG. A test that depends on others skips itself alone, so it is stressed with them. */
final class TestNg implements Launcher.Framework, IMethodInterceptor, ITestListener, IConfigurationListener {
    private Settings settings;
    private Selection selection;
    private Reporter reporter;

    @Override
    public void run(Settings settings, Selection selection, Reporter reporter) throws Exception {
        this.settings = settings;
        this.selection = selection;
        this.reporter = reporter;
        TestNG testng = new TestNG(false);
        testng.setVerbose(0);
        if (settings.has("suite")) testng.setTestSuites(settings.all("suite"));
        else testng.setTestClasses(settings.classes("class").toArray(new Class<?>[0]));
        if (settings.has("tag")) testng.setGroups(String.join(",", settings.all("tag")));
        if (settings.has("excluded-tag")) testng.setExcludedGroups(String.join(",", settings.all("excluded-tag")));
        for (Class<?> listener : settings.classes("listener")) {
            if (ITestNGListener.class.isAssignableFrom(listener)) {
                testng.addListener((ITestNGListener) listener.getConstructor().newInstance());
            }
        }
        testng.addListener((ITestNGListener) this);
        testng.run();
    }

    @Override
    public List<IMethodInstance> intercept(List<IMethodInstance> methods, ITestContext context) {
        List<IMethodInstance> selected = new ArrayList<>();
        for (IMethodInstance instance : methods) {
            ITestNGMethod method = instance.getMethod();
            if (!selection.accepts(classOf(method), method.getMethodName())) continue;
            boolean isDependent = method.getMethodsDependedUpon().length + method.getGroupsDependedUpon().length > 0;
            if (settings.has("list")) reporter.listed(nameOf(method), "");
            else if (settings.has("only") && isDependent) reporter.skipped(nameOf(method));
            else selected.add(instance);
        }
        return selected;
    }

    private static String classOf(ITestNGMethod method) {
        return method.getTestClass().getRealClass().getName();
    }

    private static String nameOf(ITestNGMethod method) {
        return Selection.nameOf(classOf(method), method.getMethodName());
    }

    @Override
    public void onTestStart(ITestResult result) {
        reporter.started(nameOf(result.getMethod()));
    }

    @Override
    public void onTestSuccess(ITestResult result) {
        reporter.passed(nameOf(result.getMethod()), "");
    }

    @Override
    public void onTestFailedButWithinSuccessPercentage(ITestResult result) {
        onTestSuccess(result);
    }

    @Override
    public void onTestFailure(ITestResult result) {
        reporter.failed(nameOf(result.getMethod()), "", errorOf(result));
    }

    @Override
    public void onTestSkipped(ITestResult result) {
        reporter.skipped(nameOf(result.getMethod()));
    }

    @Override
    public void onConfigurationFailure(ITestResult result) {
        reporter.failed("", "", errorOf(result));
    }

    private static Throwable errorOf(ITestResult result) {
        return result.getThrowable() == null ? new AssertionError("the test failed") : result.getThrowable();
    }

    // TestNG 6 has no defaults for these methods.

    @Override
    public void onConfigurationSuccess(ITestResult result) {}

    @Override
    public void onConfigurationSkip(ITestResult result) {}

    @Override
    public void onStart(ITestContext context) {}

    @Override
    public void onFinish(ITestContext context) {}
}
