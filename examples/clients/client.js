// A client program for the built-in server's key-value API.
//   seatrial run --workload kv --client 'exec:node client.js {http_address}'
const http = require("node:http");
const readline = require("node:readline");

const agent = new http.Agent({ keepAlive: true });

function send(method, key, content) {
  return new Promise((resolve, reject) => {
    const url = `http://${process.argv[2]}/api/v1/kv/${key}`;
    http.request(url, { method, agent }, (response) => {
      let text = "";
      response.on("data", (part) => (text += part)).on("error", reject);
      response.on("end", () => resolve({ status: response.statusCode, text }));
    }).on("error", reject).end(content);
  });
}

async function handle({ type, key, value }) {
  if (type === "init") return { type: "init_ok" };
  if (type !== "read" && type !== "write") return { type: "error", code: 10 }; // not supported
  const { status, text } = await (type === "read" ? send("GET", key) : send("PUT", key, String(value)));
  if (status === 404) return { type: "error", code: 20 }; // no such key
  if (status !== 200) throw new Error(`HTTP ${status}`);
  return type === "read" ? { type: "read_ok", value: text } : { type: "write_ok" };
}

readline.createInterface({ input: process.stdin }).on("line", async (line) => {
  const { src, dest, body } = JSON.parse(line);
  // Code 13 means that the outcome is unknown.
  const reply = await handle(body).catch((error) => ({ type: "error", code: 13, text: error.message }));
  console.log(JSON.stringify({ src: dest, dest: src, body: { ...reply, in_reply_to: body.msg_id } }));
});
