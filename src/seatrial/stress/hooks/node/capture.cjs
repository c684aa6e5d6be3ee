// Node.js loads this before each program of a command such as `npm test`. A test runner does not start, but passes its
// invocation to `suites/capture.py`. For `node --test`, that applies to the process of each file.
'use strict';
const { spawnSync } = require('node:child_process');

const RUNNER = /\/(\.bin\/(jest|vitest)|jest(-cli)?\/bin\/jest\.js|vitest\/vitest\.mjs)$/;

if (process.env.NODE_TEST_CONTEXT || RUNNER.test(process.argv[1] ?? '')) {
  const [program, ...words] = process.env.SEATRIAL_CAPTURE.split(' ');
  const invocation = [process.execPath, ...process.execArgv, ...process.argv.slice(1)];
  process.exit(spawnSync(program, [...words, ...invocation], { stdio: 'ignore' }).status ?? 1);
}
