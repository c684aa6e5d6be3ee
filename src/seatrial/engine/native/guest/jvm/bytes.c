/* Reads and writes the big-endian numbers of a class file. */
#include "guest/jvm/agent.h"

Reader take_part(Reader *reader, size_t size) {
    reader->is_broken |= size > (size_t)(reader->end - reader->at);
    const uint8_t *start = reader->at;
    reader->at = reader->is_broken ? reader->end : start + size;
    return (Reader){reader->is_broken ? reader->end : start, reader->at, reader->is_broken};
}

uint32_t take(Reader *reader, int size) {
    uint32_t value = 0;
    for (Reader part = take_part(reader, size); part.at < part.end; part.at++) value = value << 8 | *part.at;
    return value;
}

void put_bytes(Buffer *buffer, const void *bytes, size_t size) {
    if (buffer->size + size > buffer->capacity) {
        buffer->capacity = 2 * (buffer->size + size);
        buffer->bytes = realloc(buffer->bytes, buffer->capacity);
    }
    if (size) memcpy(buffer->bytes + buffer->size, bytes, size);
    buffer->size += size;
}

void put_rest(Buffer *buffer, Reader reader) {
    put_bytes(buffer, reader.at, reader.end - reader.at);
}

void put_at(Buffer *buffer, size_t offset, uint64_t value, int size) {
    for (; size > 0; value >>= 8) buffer->bytes[offset + --size] = value;
}

void put(Buffer *buffer, uint64_t value, int size) {
    put_bytes(buffer, &value, size);
    put_at(buffer, buffer->size - size, value, size);
}
