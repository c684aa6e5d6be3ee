package seatrial;

import java.lang.instrument.ClassFileTransformer;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.security.ProtectionDomain;

/**
 * Switches off `failIfNoTests` in Maven's own JVM, because the forks of a captured build run no test. The option of the
 * command line is not enough: the configuration in a POM overrides it, and that POM can be another project's.
 */
final class NoTestsAllowed implements ClassFileTransformer {
    private static final String PLUGINS = "org/apache/maven/plugin/(surefire|failsafe)/\\w+Mojo";
    private static final String GETTER = "getFailIfNoTests";
    private static final byte NOP = 0, ACONST_NULL = 1, ICONST_0 = 3, IRETURN = (byte) 0xac;
    private static final int UTF8 = 1, LONG = 5, DOUBLE = 6;
    // The size of each other kind of constant, by its tag.
    private static final int[] SIZES = {0, 0, 0, 4, 4, 8, 8, 2, 2, 4, 4, 4, 4, 0, 0, 3, 2, 4, 4, 2, 2};
    private static final int CODE_HEADER = 8;
    private static final int GETTER_LENGTH = 5; // aload_0, getfield with its index, and a return

    @Override
    public byte[] transform(ClassLoader loader, String name, Class<?> old, ProtectionDomain domain, byte[] original) {
        if (name == null || !name.startsWith("org/apache/maven/plugin/") || !name.matches(PLUGINS)) return null;
        ByteBuffer file = ByteBuffer.wrap(original.clone());
        skip(file, 8); // the magic number and the version
        String[] texts = texts(file);
        skip(file, 6); // the flags, the class and its superclass
        skip(file, 2 * file.getChar()); // the interfaces
        visitMembers(file, texts); // the fields
        visitMembers(file, texts); // the methods
        return file.array();
    }

    /** Read the constant pool, and return its texts by their indexes. */
    private static String[] texts(ByteBuffer file) {
        String[] texts = new String[file.getChar()];
        for (int index = 1; index < texts.length; index++) {
            int tag = file.get();
            byte[] content = new byte[tag == UTF8 ? file.getChar() : SIZES[tag]];
            file.get(content);
            if (tag == UTF8) texts[index] = new String(content, StandardCharsets.UTF_8);
            if (tag == LONG || tag == DOUBLE) index++;
        }
        return texts;
    }

    private static void visitMembers(ByteBuffer file, String[] texts) {
        for (int members = file.getChar(); members > 0; members--) {
            skip(file, 2); // the flags
            String name = texts[file.getChar()];
            skip(file, 2); // the type
            for (int attributes = file.getChar(); attributes > 0; attributes--) {
                String attribute = texts[file.getChar()];
                int length = file.getInt();
                if (name.equals(GETTER) && attribute.equals("Code")) returnFalse(file, file.position() + CODE_HEADER);
                skip(file, length);
            }
        }
    }

    /** Older versions return a Boolean, and take null for false. */
    private static void returnFalse(ByteBuffer file, int code) {
        if (file.getInt(code - Integer.BYTES) != GETTER_LENGTH) return;
        int last = code + GETTER_LENGTH - 1;
        for (int at = code; at < last; at++) file.put(at, NOP);
        file.put(code, file.get(last) == IRETURN ? ICONST_0 : ACONST_NULL);
    }

    private static void skip(ByteBuffer file, int bytes) {
        file.position(file.position() + bytes);
    }
}
