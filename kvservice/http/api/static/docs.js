// The API page, also at /docs: every operation of the OpenAPI document, with its types and a form that sends it to this node.

import { refusal } from "./account.js";
import { call, send } from "./api.js";
import { VERBATIM, copyable, lineField } from "./dialogs.js";
import { block, byId, draw, h, mono, soft, table } from "./dom.js";
import { indentedJson } from "./format.js";

const ANSWER_CHARACTERS_MAX = 200_000;

let openapi = null;

const nameOf = (reference) => reference.$ref.split("/").pop();
const jsonOf = (part) => part.content["application/json"];
const quoted = (text) => `'${text.replaceAll("'", "'\\''")}'`;

// Returns a type in the notation of TypeScript, and adds the names of the objects in it to `named`.
function typeOf(schema, named) {
  const inner = (part) => typeOf(part, named);
  if (schema.$ref) {
    named.add(nameOf(schema));
    return nameOf(schema);
  }
  if (schema.enum) return schema.enum.map((value) => JSON.stringify(value)).join(" | ");
  if (schema.anyOf) return schema.anyOf.map(inner).join(" | ");
  if (schema.prefixItems) return `[${schema.prefixItems.map(inner).join(", ")}]`;
  if (schema.items) return `Array<${inner(schema.items)}>`;
  return schema.type ?? "any";
}

function schemaView(title, schema) {
  const named = new Set();
  const views = [h("h3", null, `${title}: ${typeOf(schema, named)}`)];
  // The loop also visits the names that are added to the set while it runs.
  for (const name of named) {
    const { description, properties, required } = openapi.components.schemas[name];
    const columns = [
      ["Field", ([field]) => mono(required.includes(field) ? field : `${field}?`)],
      ["Type", ([, type]) => [mono(typeOf(type, named)), type.description && soft(type.description)], "wide"],
    ];
    views.push(
      h("p", null, views.length > 1 && h("b", null, `${name}: `), description),
      table(columns, Object.entries(properties)),
    );
  }
  return views;
}

function parameterField(parameter) {
  const { name, schema, required, description } = parameter;
  const label = [mono(name), " ", h("span.soft", null, description)];
  return { ...parameter, ...lineField(label, { required, value: schema.examples?.[0], placeholder: schema.default }) };
}

// Existing percent escapes are kept, so that a binary key can be typed.
const encoded = (text) => encodeURIComponent(text).replace(/%25([0-9a-f]{2})/gi, "%$1");

function trial(method, path, { parameters, requestBody }) {
  const fields = parameters.map(parameterField);
  const area = requestBody && h("textarea", { ...VERBATIM, rows: 4 }, JSON.stringify(jsonOf(requestBody).example));
  const status = h("p", { role: "status" });
  const result = h("div");
  const sender = h("button", null, "Send");
  const given = (place) =>
    fields.filter((field) => field.in === place && field.read()).map((field) => [field.name, field.read()]);

  async function onsubmit(event) {
    event.preventDefault();
    if (sender.ariaDisabled) return;
    const target = new URL(`.${path}`, location);
    target.search = given("query")
      .map(([name, value]) => `${name}=${encoded(value)}`)
      .join("&");
    const options = given("header").map(([name, value]) => `-H ${quoted(`${name}: ${value}`)}`);
    if (area) options.push(`--json ${quoted(area.value)}`);
    const curl = copyable([`curl -X ${method}`, quoted(target.href), ...options].join(" "));
    status.textContent = "Waiting…";
    sender.ariaDisabled = "true";
    result.replaceChildren(curl);
    try {
      const response = await send(method, target, { body: area?.value, headers: Object.fromEntries(given("header")) });
      const text = await response.text();
      const answer =
        text.length > ANSWER_CHARACTERS_MAX ? `${text.slice(0, ANSWER_CHARACTERS_MAX)}…` : (indentedJson(text) ?? text);
      status.textContent = `${response.status} ${response.statusText}`;
      result.replaceChildren(h("pre", { tabindex: 0 }, answer), curl);
    } catch (error) {
      status.textContent = `No answer: ${error.message}.${method === "GET" ? "" : " It may or may not have been applied."}`;
    }
    sender.ariaDisabled = null;
  }
  return h(
    "form",
    { onsubmit },
    fields.map((field) => field.element),
    area && h("label.field", null, "Body", area),
    h("div.row", null, sender, status),
    result,
  );
}

function operationView({ method, path, operation }) {
  const [success] = Object.values(operation.responses);
  return h(
    "details.operation",
    { id: operation.operationId },
    h("summary", null, h("b.mono", null, `${method} ${path}`), " ", h("span.soft", null, operation.summary)),
    h(
      "div.panes",
      null,
      h("div", null, h("p", null, operation.description), trial(method, path, operation)),
      h(
        "div.schemas",
        null,
        operation.requestBody && schemaView("Body", jsonOf(operation.requestBody).schema),
        schemaView("Response", jsonOf(success).schema),
      ),
    ),
  );
}

// It is drawn once, so that what was typed and answered stays.
export async function showDocs() {
  if (openapi) return;
  try {
    openapi = await call("GET", "openapi.json");
  } catch (error) {
    draw("operations", refusal(error));
    return;
  }
  drawOperations();
}

function drawOperations() {
  const operations = Object.entries(openapi.paths).flatMap(([path, methods]) =>
    Object.entries(methods).map(([method, operation]) => ({
      method: method.toUpperCase(),
      path,
      operation,
      tag: operation.tags[0],
    })),
  );
  const tags = [...new Set(operations.map(({ tag }) => tag))];
  const errorColumns = [
    ["Status", ([name]) => name.replace("Error", "")],
    ["Codes", ([, { description }]) => description, "prose"],
  ];

  draw("about", openapi.info.description);
  byId("operations").replaceChildren(
    ...tags.map((tag) => block(tag, operations.filter((one) => one.tag === tag).map(operationView))),
    block("Errors", table(errorColumns, Object.entries(openapi.components.responses))),
  );
}
