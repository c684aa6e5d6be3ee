"""Generates a project for Maven and Gradle with one module for each test framework, and without a race."""

import random
import re
from xml.etree import ElementTree

LIBRARIES = {
    "jupiter": ["org.junit.jupiter:junit-jupiter:5.13.4", "org.junit.platform:junit-platform-launcher:1.13.4"],
    "vintage": ["junit:junit:4.13.2"],
    "testng": ["org.testng:testng:7.10.2"],
}
IMPORTS = {
    "jupiter": "org.junit.jupiter.api.*; import org.junit.jupiter.params.*; import org.junit.jupiter.params.provider.*",
    "vintage": "org.junit.*",
    "testng": "org.testng.annotations.*",
}
# This test passes only with the properties, the arguments and the directory that the build has configured.
CONFIGURED = """@Test public void NAME() {
    if (!"a b".equals(System.getProperty("colour")) || !Boolean.getBoolean("argument")) throw new AssertionError();
    if (!new java.io.File("src/test").exists() || !"on".equals(System.getenv("LAMP"))) throw new AssertionError();
}"""
COMMON_METHODS = [CONFIGURED, "@Test public void NAME() {}", '@Test public void NAME() { assert false : "é \\"x\\""; }']
# Gradle's reports have only display names.
PARAMETERIZED = '@ParameterizedTest(name = "NAME[{index}]") @ValueSource(ints = {1, 2}) '
METHODS = {
    "jupiter": [
        "@Disabled @Test void NAME() {}",
        "@Test void NAME() { Assumptions.assumeTrue(false); }",
        '@Tag("slow") @Test void NAME() { assert false; }',
        PARAMETERIZED + "void NAME(int number) { assert number == 2; }",
        PARAMETERIZED + "void NAME(int number) { Assumptions.assumeTrue(number == 1); }",
        '@TestFactory DynamicTest NAME() { return DynamicTest.dynamicTest("NAME", () -> {}); }',
    ],
    "vintage": [
        "@Ignore @Test public void NAME() {}",
        "@Test public void NAME() { Assume.assumeTrue(false); }",
        "@Test(expected = IllegalStateException.class) public void NAME() { throw new IllegalStateException(); }",
    ],
    "testng": [
        '@Test public void NAME() { throw new org.testng.SkipException("no"); }',
        '@Test(groups = "slow") public void NAME() { assert false; }',
        "@Test(invocationCount = 2) public void NAME() {}",
    ],
}
GRADLE_FRAMEWORKS = {
    "jupiter": "useJUnitPlatform { excludeTags 'slow' }",
    "vintage": "useJUnit()",
    "testng": "useTestNG { excludeGroups 'slow' }",
}
POM = """<project><modelVersion>4.0.0</modelVersion>
<groupId>example</groupId><artifactId>{name}</artifactId><version>1</version>
<properties><surefire>3.5.4</surefire><forks>1</forks>
<maven.compiler.source>17</maven.compiler.source><maven.compiler.target>17</maven.compiler.target>
<project.build.sourceEncoding>UTF-8</project.build.sourceEncoding></properties>{content}</project>"""
SUREFIRE = """<dependencies>{dependencies}</dependencies><build><plugins>
<plugin><artifactId>maven-compiler-plugin</artifactId><version>3.13.0</version></plugin><plugin>
<artifactId>maven-surefire-plugin</artifactId><version>${{surefire}}</version><configuration>
<forkCount>${{forks}}</forkCount><argLine>-Dargument=true -XX:TieredStopAtLevel=1</argLine>
<excludedGroups>{excluded}</excludedGroups><failIfNoTests>true</failIfNoTests>
<systemPropertyVariables><colour>a b</colour><db.password>hunter22</db.password></systemPropertyVariables>
<environmentVariables><LAMP>on</LAMP></environmentVariables></configuration></plugin></plugins></build>"""
DEPENDENCY = "<dependency><groupId>{}</groupId><artifactId>{}</artifactId><version>{}</version></dependency>"
GRADLE = """plugins {{ id 'java' }}
repositories {{ mavenCentral() }}
dependencies {{ {dependencies} }}
compileTestJava.options.encoding = 'UTF-8'
test {{
    {framework}
    ignoreFailures = true
    systemProperties colour: 'a b', 'db.password': 'hunter22'
    environment 'LAMP', 'on'
    doFirst {{ jvmArgs '-Dargument=true', '-XX:TieredStopAtLevel=1' }}
}}"""


def write_builds(project, modules):
    listed = "".join(f"<module>{module}</module>" for module in modules)
    project.write("pom.xml", POM.format(name="all", content=f"<packaging>pom</packaging><modules>{listed}</modules>"))
    project.write("settings.gradle", "\n".join(f"include '{module}'" for module in modules))
    project.write("gradle.properties", "org.gradle.jvmargs=-XX:TieredStopAtLevel=1\n")
    for module in modules:
        dependencies = "".join(DEPENDENCY.format(*library.split(":")) for library in LIBRARIES[module])
        content = SUREFIRE.format(dependencies=dependencies, excluded="" if module == "vintage" else "slow")
        project.write(f"{module}/pom.xml", POM.format(name=module, content=content))
        dependencies = "; ".join(f"testImplementation '{library}'" for library in LIBRARIES[module])
        build = GRADLE.format(dependencies=dependencies, framework=GRADLE_FRAMEWORKS[module])
        project.write(f"{module}/build.gradle", build)


def write_class(project, module, name, members):
    text = f"package {module};\nimport {IMPORTS[module]};\npublic class {name} {{\n{members}\n}}\n"
    project.write(f"{module}/src/test/java/{module}/{name}.java", text)


def generate(project, seed):
    """Each kind of method occurs once, in a class that the seed chooses."""
    draw = random.Random(seed)
    write_builds(project, list(LIBRARIES))
    for module in LIBRARIES:
        methods = [*COMMON_METHODS, *METHODS[module]]
        draw.shuffle(methods)
        methods = [method.replace("NAME", f"check{number}") for number, method in enumerate(methods)]
        cut = draw.randrange(2, len(methods) - 1)
        nested = "@Nested class Inner { @Test void inside() {} }" if module == "jupiter" else ""
        write_class(project, module, "FirstTest", "\n".join(methods[:cut]))
        write_class(project, module, "SecondTest", "\n".join([*methods[cut:], nested]))


def reported_states(root):
    """Return the state of each test method in the build tool's own reports."""
    states = {}
    for report in root.rglob("TEST-*.xml"):
        for case in ElementTree.parse(report).iter("testcase"):
            tags = {child.tag for child in case}
            state = "failed" if tags & {"failure", "error"} else "skipped" if "skipped" in tags else "passed"
            name = case.get("classname") + "#" + re.match(r"\w+", case.get("name"))[0]
            states[name] = min(state, states.get(name, state))  # The alphabet has their order of precedence.
    return states
