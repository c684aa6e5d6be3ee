// Ends with one of two bugs, in one of several ways. Usage: crash.js SHAPE vote|index
const [shape, name] = process.argv.slice(2);
const message = "the log has a gap" + "\nan entry has an error\n\n  and more".repeat(shape == "lines" ? 4 : 0);
function vote() { throw new Error(message); }
function index() { throw new Error(message); }
const bug = { vote, index }[name];
const callbacks = [];
callbacks.push(() => { throw new Error(message); });
callbacks.push(() => { throw new Error(message); });
const anonymous = callbacks[name == "vote" ? 0 : 1];
function wrap(inner) {
  try { inner(); } catch (cause) { throw new Error("cannot start", { cause }); }
}
({
  plain: () => bug(),
  lines: () => bug(),
  wrapped: () => wrap(bug),
  deep: () => wrap(() => wrap(bug)),
  group: () => Promise.any([Promise.resolve().then(bug)]),
  timer: () => setTimeout(bug),
  promise: () => new Promise(bug),
  anonymous_timer: () => setTimeout(anonymous),
  anonymous_immediate: () => setImmediate(anonymous),
  anonymous_promise: () => Promise.resolve().then(anonymous),
  anonymous_listener: () => process.on("tick", anonymous).emit("tick"),
})[shape]();
