// A reporter for `node:test`.
import { describe, nameOf, pathOf, send } from './events.cjs';

export default async function* report(source) {
  // Node.js announces a test when it begins, and again before its result. Only the second order is that of the source.
  const begun = [];
  const reported = [];
  for await (const { type, data } of source) {
    if (type === 'test:dequeue') send('started', enter(begun, data));
    if (type === 'test:start') enter(reported, data);
    if (type === 'test:pass' || type === 'test:fail') sendResult(enter(reported, data), data);
  }
}

function enter(titles, { name, nesting }) {
  titles.splice(nesting, titles.length, name);
  return nameOf(titles);
}

function sendResult(test, { details, skip, todo, file, line }) {
  const { error, type } = details;
  if (todo) return send('expected', test);
  if (error && error.failureType !== 'subtestsFailed') {
    const declaration = file ? { file: pathOf(file), line } : {};
    return send('failed', test, { ...declaration, ...describe(error.cause?.stack ?? error.message) });
  }
  if (skip) return send('skipped', test);
  return send(error || type === 'suite' ? 'ended' : 'passed', test);
}
