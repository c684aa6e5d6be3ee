/* A store with a thread for each connection: shelf HOST PORT DIRECTORY MODE. Each mode but "sound" is a bug. */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static struct {
    char key[40], value[24];
} items[50000];
static int count, journal;
static const char *mode;
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;

static void store(const char *key, const char *value) {
    pthread_mutex_lock(&lock);
    int place = count;
    if (!strcmp(mode, "gap")) {
        pthread_mutex_unlock(&lock);
        for (int call = 0; call < 30; call++) getppid(); /* `preempt` holds a thread at about every other call. */
        pthread_mutex_lock(&lock);
    }
    strcpy(items[place].key, key);
    strcpy(items[place].value, value);
    count = place + 1;
    pwrite(journal, &items[place], sizeof *items, place * sizeof *items);
    pthread_mutex_unlock(&lock);
}

static int load(const char *key, char *value) {
    pthread_mutex_lock(&lock);
    int place = count - 1;
    while (place >= 0 && strcmp(items[place].key, key)) place--;
    if (place >= 0) strcpy(value, items[place].value);
    pthread_mutex_unlock(&lock);
    return place >= 0;
}

static void *converse(void *connection) {
    FILE *in = fdopen((long)connection, "r");
    for (char line[300], method[8], key[40]; fgets(line, sizeof line, in);) {
        char value[24] = "";
        int size = 0, found = sscanf(line, "%7s /api/v1/kv/%39[^? ]", method, key) == 2;
        while (fgets(line, sizeof line, in) && strlen(line) > 2)
            if (!strncasecmp(line, "content-length:", 15)) size = atoi(line + 15);
        if (size >= sizeof value || fread(value, 1, size, in) != size) break;
        if (found && *method == 'P') store(key, value);
        else if (found) found = load(key, value);
        dprintf(fileno(in), "HTTP/1.1 %d -\r\nContent-Length: %zu\r\n\r\n%s", found ? 200 : 404, strlen(value), value);
    }
    fclose(in);
    return NULL;
}

static void refuse_to_start(void) {
    abort();
}

int main(int argc, char **argv) {
    mode = argv[4];
    if (chdir(argv[3]) || !strcmp(mode, "abort")) refuse_to_start();
    signal(SIGPIPE, SIG_IGN);
    journal = open("journal", O_RDWR | O_CREAT, 0600);
    count = read(journal, items, sizeof items) / sizeof *items;
    struct sockaddr_in own = {AF_INET, htons(atoi(argv[2])), {inet_addr(argv[1])}};
    int listener = socket(AF_INET, SOCK_STREAM, 0);
    setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int));
    if (bind(listener, (void *)&own, sizeof own) || listen(listener, 64)) return 1;
    for (pthread_t thread;; pthread_detach(thread))
        pthread_create(&thread, NULL, converse, (void *)(long)accept(listener, NULL, NULL));
}
