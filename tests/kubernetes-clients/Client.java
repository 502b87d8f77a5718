// Creates, reads and lists each sample with the typed API of the Java client. `run` describes the input and output.

import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import com.google.gson.JsonParser;
import io.kubernetes.client.common.KubernetesListObject;
import io.kubernetes.client.common.KubernetesObject;
import io.kubernetes.client.openapi.ApiClient;
import io.kubernetes.client.openapi.JSON;
import io.kubernetes.client.util.Config;
import java.io.InputStreamReader;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.util.Arrays;
import java.util.Optional;
import java.util.stream.Stream;

public class Client {
    public static void main(String[] arguments) throws Exception {
        ApiClient client = Config.defaultClient();
        for (JsonElement sample : JsonParser.parseReader(new InputStreamReader(System.in)).getAsJsonArray()) {
            try {
                System.out.println(exercise(client, sample.getAsJsonObject()));
            } catch (Exception error) {
                Throwable cause = error instanceof InvocationTargetException ? error.getCause() : error;
                System.out.println(cause.toString().replaceAll("\\s+", " "));
            }
        }
        System.exit(0);
    }

    static String exercise(ApiClient client, JsonObject sample) throws Exception {
        String namespace = sample.get("namespace").getAsString();
        String suffix = (namespace.isEmpty() ? "" : "Namespaced") + sample.get("kind").getAsString();
        Object api;
        try {
            Class<?> type = Class.forName("io.kubernetes.client.openapi.apis." + sample.get("api").getAsString());
            api = type.getConstructor(ApiClient.class).newInstance(client);
        } catch (ClassNotFoundException error) {
            return "unknown";
        }
        Optional<Method> create = method(api, "create" + suffix);
        if (create.isEmpty()) {
            return "unknown";
        }
        Class<?> model = create.get().getParameterTypes()[create.get().getParameterCount() - 1];
        Object created = call(api, "create" + suffix, namespace, JSON.getGson().fromJson(sample.get("object"), model));
        if (!sample.get("isStored").getAsBoolean()) {
            return "ok";
        }
        String name = ((KubernetesObject) created).getMetadata().getName();
        String uid = ((KubernetesObject) call(api, "read" + suffix, name, namespace)).getMetadata().getUid();
        KubernetesListObject list = (KubernetesListObject) call(api, "list" + suffix, namespace);
        return list.getItems().stream().anyMatch(item -> uid.equals(item.getMetadata().getUid())) ? uid : "not listed";
    }

    static Optional<Method> method(Object api, String name) {
        return Arrays.stream(api.getClass().getMethods()).filter(method -> method.getName().equals(name)).findFirst();
    }

    /** Executes a request. An empty namespace is left out. */
    static Object call(Object api, String name, Object... arguments) throws Exception {
        Object request = method(api, name).orElseThrow().invoke(api, Stream.of(arguments).filter(one -> !"".equals(one)).toArray());
        return request.getClass().getMethod("execute").invoke(request);
    }
}
