// Writes the events that `stress/reports.py` reads. The reporters of all runners use it.
'use strict';
const { writeSync } = require('node:fs');
const { fileURLToPath } = require('node:url');

const MESSAGE_CHARACTERS_MAX = 1000;
const COLORS = /\x1b\[[\d;]*m/g;
const FRAME = /^\s+at (?:.*? \(|async )?((?:file:\/\/)?\/.+?):(\d+):\d+\)?$/gm;

function send(event, test = '', fields = {}) {
  writeSync(1, `\x1eseatrial ${JSON.stringify({ event, test, ...fields })}\n`);
}

// Return the message of a stack trace, and its innermost line that is not in an installed package.
function describe(trace) {
  const text = String(trace).replace(COLORS, '');
  const message = text.split(/\n\s+at /)[0].replace(/\s+/g, ' ').trim().slice(0, MESSAGE_CHARACTERS_MAX);
  const frame = [...text.matchAll(FRAME)].find(([, file]) => !file.includes('/node_modules/'));
  return frame ? { message, file: pathOf(frame[1]), line: Number(frame[2]) } : { message };
}

function pathOf(file) {
  return file.startsWith('file:') ? fileURLToPath(file) : file;
}

function nameOf(titles) {
  return titles.join(' > ');
}

module.exports = { describe, nameOf, pathOf, send };
