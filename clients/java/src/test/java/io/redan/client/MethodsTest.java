package io.redan.client;

import static java.util.stream.Collectors.toCollection;
import static org.junit.jupiter.api.Assertions.assertEquals;

import java.lang.reflect.Method;
import java.util.Arrays;
import java.util.List;
import java.util.TreeSet;
import java.util.function.Function;
import org.junit.jupiter.api.Test;

class MethodsTest {
  private static TreeSet<String> methods(Class<?> type, Function<Method, String> described) {
    var hidden = List.of("async", "watch", "values", "database", "reading", "close");
    return Arrays.stream(type.getMethods())
        .filter(method -> method.getDeclaringClass() != Object.class)
        .filter(method -> !java.lang.reflect.Modifier.isStatic(method.getModifiers()))
        .filter(method -> !hidden.contains(method.getName()))
        .filter(method -> !method.getName().startsWith("scanStream"))
        .map(described)
        .collect(toCollection(TreeSet::new));
  }

  @Test
  void blockingAndAsyncClientsHaveTheSameMethods() {
    assertEquals(
        methods(AsyncRedanClient.class, Method::getName),
        methods(RedanClient.class, Method::getName));
  }
}
