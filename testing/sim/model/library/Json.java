import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.stream.Stream;
import tlc2.value.impl.BoolValue;
import tlc2.value.impl.IntValue;
import tlc2.value.impl.RecordValue;
import tlc2.value.impl.StringValue;
import tlc2.value.impl.TupleValue;
import tlc2.value.impl.Value;
import util.UniqueString;

/**
 * The operator of Json.tla. Reads the JSON that traces have: no spaces, no escapes, no negative numbers.
 *
 * <p>A trace could be a TLA+ module instead, but parsing that takes longer than judging it.
 */
public final class Json {
    private static final Map<String, StringValue> STRINGS = new HashMap<>();
    private static final Map<String, Value> FILES = new HashMap<>();

    private final String text;
    private int position;

    private Json(String text) {
        this.text = text;
    }

    public static Value ndJsonDeserialize(StringValue path) throws IOException {
        String name = path.val.toString();
        // TLC asks again and again until it has evaluated all constants.
        if (!FILES.containsKey(name)) {
            try (Stream<String> lines = Files.lines(Path.of(name))) {
                FILES.put(name, new TupleValue(lines.map(line -> new Json(line).value()).toArray(Value[]::new)));
            }
        }
        return FILES.get(name);
    }

    private Value value() {
        if (skip("{")) {
            List<UniqueString> names = new ArrayList<>();
            List<Value> values = new ArrayList<>();
            while (!skip("}")) {
                names.add(((StringValue) value()).val);
                skip(":");
                values.add(value());
                skip(",");
            }
            return new RecordValue(names.toArray(new UniqueString[0]), values.toArray(new Value[0]), false);
        }
        if (skip("[")) {
            List<Value> values = new ArrayList<>();
            while (!skip("]")) {
                values.add(value());
                skip(",");
            }
            return new TupleValue(values.toArray(new Value[0]));
        }
        if (skip("\"")) {
            int start = position;
            position = text.indexOf('"', start) + 1;
            return STRINGS.computeIfAbsent(text.substring(start, position - 1), StringValue::new);
        }
        if (skip("true")) {
            return BoolValue.ValTrue;
        }
        if (skip("false")) {
            return BoolValue.ValFalse;
        }
        int start = position;
        while (position < text.length() && Character.isDigit(text.charAt(position))) {
            position++;
        }
        return IntValue.gen(Integer.parseInt(text, start, position, 10));
    }

    private boolean skip(String token) {
        boolean isNext = text.startsWith(token, position);
        position += isNext ? token.length() : 0;
        return isNext;
    }
}
