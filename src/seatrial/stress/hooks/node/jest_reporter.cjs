// A reporter for Jest. Before version 29.6, Jest does not announce the start of a test.
'use strict';
const { describe, nameOf, send } = require('./events.cjs');

const titleOf = (test) => nameOf([...test.ancestorTitles, test.title]);

module.exports = class Reporter {
  onRunStart() {
    send('began');
  }

  onTestCaseStart(file, test) {
    send('started', titleOf(test));
  }

  // Jest may try a failed test again, so only the result of the file says whether it has failed.
  onTestCaseResult(file, test) {
    send('ended', titleOf(test));
  }

  onTestResult(file, result) {
    for (const test of result.testResults) {
      if (test.status === 'failed') send('failed', titleOf(test), describe(test.failureMessages[0]));
      else send(test.status === 'passed' ? 'passed' : 'skipped', titleOf(test));
    }
    const error = result.testExecError;
    if (error) send('failed', '', describe(error.stack || error.message));
  }
};
