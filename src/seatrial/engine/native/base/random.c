/* Seeded randomness. Each concern has its own stream, so that a draw for one does not shift the others. */
#include "base/base.h"

static u64 streams[STREAMS];

static u64 split_mix(u64 *state) {
    *state += 0x9e3779b97f4a7c15;
    u64 z = *state;
    z = (z ^ z >> 30) * 0xbf58476d1ce4e5b9;
    z = (z ^ z >> 27) * 0x94d049bb133111eb;
    return z ^ z >> 31;
}

u64 mix(u64 hash, u64 word) {
    hash = (hash ^ word) * 0x9e3779b97f4a7c15 + 1;
    return hash ^ hash >> 29;
}

void seed_streams(u64 seed) {
    for (int i = 0; i < STREAMS; i++) streams[i] = split_mix(&seed);
}

/* Return a number below `bound`, or 0 if `bound` is 0. */
u64 draw(Stream stream, u64 bound) {
    return bound ? split_mix(&streams[stream]) % bound : 0;
}

void fill_random(void *data, size_t size) {
    for (size_t at = 0; at < size; at += sizeof(u64)) {
        u64 word = split_mix(&streams[ENTROPY]);
        memcpy((char *)data + at, &word, MIN(sizeof word, size - at));
    }
}
