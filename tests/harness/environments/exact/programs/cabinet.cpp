// A store with a group commit and a cache: cabinet HOST PORT DIRECTORY MODE. Each mode but "sound" is a thread bug.
// A bug needs a thread to stop between two adjacent calls. After "forced-", the thread always does, and for long.
#include <arpa/inet.h>
#include <fcntl.h>
#include <signal.h>
#include <unistd.h>

#include <condition_variable>
#include <cstring>
#include <fstream>
#include <map>
#include <mutex>
#include <sstream>
#include <thread>

using namespace std;
using Headers = map<string, string>;

struct Refusal {
    int status;
};

static string mode, unwritten;
static map<string, string> items, cache;
static map<string, long> sessions;
static mutex items_lock, cache_lock, journal_lock;
static condition_variable has_work, is_written;
static long queued, written;
static bool is_forced;

static void release_briefly(unique_lock<mutex> &guard) {
    guard.unlock();
    if (is_forced && queued > 40) usleep(300000);  // The earlier writes precede the first fault.
    guard.lock();
}

static void enqueue(const string &record) {
    lock_guard<mutex> guard(journal_lock);
    unwritten += record + "\n";
    queued++;
    has_work.notify_one();
}

static void write_journal(int file) {
    for (unique_lock<mutex> guard(journal_lock);;) {
        while (unwritten.empty()) {
            if (mode == "wake") release_briefly(guard);
            has_work.wait(guard);
        }
        string batch = move(unwritten);
        long last = queued;
        unwritten.clear();
        guard.unlock();
        if (write(file, batch.data(), batch.size()) < 0 || fdatasync(file)) abort();
        guard.lock();
        written = last;
        is_written.notify_all();
    }
}

static void await_journal() {
    unique_lock<mutex> guard(journal_lock);
    is_written.wait(guard, [wanted = queued] { return written >= wanted; });
}

static void put(const string &key, const string &value, Headers &headers) {
    unique_lock<mutex> guard(items_lock);
    string session = headers["seatrial-client-id"], expected = headers["if-match"];
    long sequence = atol(headers["seatrial-sequence"].c_str());
    if (!session.empty() && sessions[session] >= sequence) return;
    if (mode == "session" && expected.empty()) release_briefly(guard);
    if (!expected.empty() && expected != '"' + items[key] + '"') throw Refusal{412};
    if (mode == "compare" && !expected.empty()) release_briefly(guard);
    sessions[session] = sequence;
    items[key] = value;
    cache_lock.lock();
    cache.erase(key);
    cache_lock.unlock();
    if (mode == "journal") guard.unlock();
    enqueue(key + " " + value + " #" + session + " " + to_string(sequence));
}

static string get(const string &key) {
    unique_lock<mutex> cached(cache_lock);
    if (cache.count(key)) return cache[key];
    if (mode != "order") cached.unlock();
    unique_lock<mutex> guard(items_lock);
    string value = items[key];
    if (mode == "cache") guard.unlock();
    if (mode != "order") cached.lock();
    return cache[key] = value;
}

static bool serve(FILE *in) {
    char line[300], method[8], key[40], name[40], text[200];
    if (!fgets(line, sizeof line, in)) return false;
    int status = sscanf(line, "%7s /api/v1/kv/%39[^? ]", method, key) == 2 ? 200 : 404;
    Headers headers;
    while (fgets(line, sizeof line, in) && sscanf(line, "%39[^:]: %199[^\r]", name, text) == 2) {
        for (char &letter : name) letter = tolower(letter);
        headers[name] = text;
    }
    string value(atoi(headers["content-length"].c_str()), ' ');
    if (fread(value.data(), 1, value.size(), in) != value.size()) return false;
    try {
        if (status == 200 && *method == 'P') put(key, value = to_string(atol(value.c_str())), headers);
        else if (status == 200 && (value = get(key)).empty()) throw Refusal{404};
    } catch (const Refusal &refusal) {
        status = refusal.status;
    }
    await_journal();
    const char *format = "HTTP/1.1 %d -\r\nETag: \"%s\"\r\nContent-Length: %zu\r\n\r\n%s";
    return dprintf(fileno(in), format, status, value.c_str(), value.size(), value.c_str()) > 0;
}

int main(int, char **argv) {
    is_forced = !strncmp(argv[4], "forced-", 7);
    mode = argv[4] + (is_forced ? 7 : 0);
    if (chdir(argv[3])) return 1;
    signal(SIGPIPE, SIG_IGN);
    ifstream journal("journal");
    for (string key, value, session; journal >> key >> value >> session;) {
        items[key] = value;
        journal >> sessions[session.substr(1)];
    }
    thread(write_journal, open("journal", O_WRONLY | O_CREAT | O_APPEND, 0600)).detach();
    sockaddr_in own = {AF_INET, htons(atoi(argv[2])), {inet_addr(argv[1])}};
    int listener = socket(AF_INET, SOCK_STREAM, 0), yes = 1;
    setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &yes, sizeof yes);
    if (bind(listener, (sockaddr *)&own, sizeof own) || listen(listener, 64)) return 1;
    for (;;) {
        thread([in = fdopen(accept(listener, nullptr, nullptr), "r")] {
            while (serve(in)) continue;
            fclose(in);
        }).detach();
    }
}
