// A reporter for Vitest 3 and later. An earlier version calls none of its methods.
import { describe, send } from './events.cjs';

function sendFailure(test, error) {
  const frame = error.stacks?.find(({ file }) => !file.includes('/node_modules/'));
  const place = frame ? { file: frame.file, line: frame.line } : {};
  send('failed', test, { ...describe(error.stack ?? error.message), ...place });
}

export default class Reporter {
  onTestRunStart() {
    send('began');
  }

  onTestCaseReady(test) {
    send('started', test.fullName);
  }

  onTestCaseResult(test) {
    const { state, errors } = test.result();
    if (state === 'failed') sendFailure(test.fullName, errors[0]);
    else send(state === 'passed' ? 'passed' : 'skipped', test.fullName);
  }

  onTestRunEnd(modules, unhandledErrors) {
    const groups = modules.flatMap((module) => [module, ...module.children.allSuites()]);
    for (const error of [...groups.flatMap((group) => group.errors()), ...unhandledErrors]) sendFailure('', error);
  }
}
