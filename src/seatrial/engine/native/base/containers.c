/* Allocation that cannot fail, and a hash map whose keys identify files. */
#include "base/base.h"

struct Entry {
    u64 device, inode;
    void *value;
};

void *allocate(size_t size) {
    void *memory = calloc(1, size);
    if (!memory) fail("the engine is out of memory");
    return memory;
}

void *resize(void *memory, size_t count, size_t size) {
    memory = reallocarray(memory, MAX(count, 1), size);
    if (!memory) fail("the engine is out of memory");
    return memory;
}

static struct Entry *slot_of(const Map *map, u64 device, u64 inode) {
    size_t at = (inode ^ device << 40) * 0x9e3779b97f4a7c15 >> 20;
    for (;; at++) {
        struct Entry *entry = &map->entries[at % map->capacity];
        if (!entry->value || (entry->device == device && entry->inode == inode)) return entry;
    }
}

void *map_get(const Map *map, u64 device, u64 inode) {
    return map->capacity ? slot_of(map, device, inode)->value : NULL;
}

static void grow(Map *map) {
    Map old = *map;
    map->capacity = MAX(2 * old.capacity, 256);
    map->entries = allocate(map->capacity * sizeof *map->entries);
    for (size_t i = 0; i < old.capacity; i++)
        if (old.entries[i].value) *slot_of(map, old.entries[i].device, old.entries[i].inode) = old.entries[i];
    free(old.entries);
}

void map_put(Map *map, u64 device, u64 inode, void *value) {
    if (2 * map->count >= map->capacity) grow(map);
    struct Entry *entry = slot_of(map, device, inode);
    map->count += !entry->value;
    *entry = (struct Entry){device, inode, value};
}
