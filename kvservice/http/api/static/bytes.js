// Keys and values as the API has them: a string if they are UTF-8, and { base64 } if not.

const hexOf = (byte) => byte.toString(16).padStart(2, "0");
const asciiOf = (byte) => (byte > 31 && byte < 127 ? String.fromCharCode(byte) : null);
const escaped = (value) =>
  bytesOf(value)
    .map((byte) => asciiOf(byte) ?? `\\x${hexOf(byte)}`)
    .join("");

export const isText = (value) => typeof value === "string";
export const base64Of = (bytes) => btoa(bytes.map((byte) => String.fromCharCode(byte)).join(""));
export const toHex = (value) => bytesOf(value).map(hexOf).join(" ");

export function bytesOf(value) {
  if (isText(value)) return [...new TextEncoder().encode(value)];
  return Array.from(atob(value.base64), (character) => character.charCodeAt(0));
}

export function fromHex(text) {
  const digits = text.replace(/\s/g, "");
  if (digits.length % 2 || /[^0-9a-f]/i.test(digits))
    throw new Error("Write two hex digits for each byte, such as 0a ff.");
  return fromBytes((digits.match(/../g) ?? []).map((pair) => parseInt(pair, 16)));
}

export function fromBytes(bytes) {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(Uint8Array.from(bytes));
  } catch {
    return { base64: base64Of(bytes) };
  }
}

// One line. Binary bytes, and characters that are invisible or reorder text, are written as \xNN.
export function printable(value) {
  return isText(value) ? value.replace(/[\p{Cc}\p{Bidi_Control}\u200b\ufeff]/gu, escaped) : escaped(value);
}

export function inUrl(value) {
  return isText(value)
    ? encodeURIComponent(value)
    : bytesOf(value)
        .map((byte) => `%${hexOf(byte)}`)
        .join("");
}

export function fromUrl(text) {
  return fromHex(text.replace(/%([0-9a-f]{2})|./gisu, (character, digits) => digits ?? toHex(character)));
}

export function hexDump(value, width) {
  const bytes = bytesOf(value);
  const lines = [];
  for (let offset = 0; offset < bytes.length; offset += width) {
    const part = bytes.slice(offset, offset + width);
    const digits = part
      .map(hexOf)
      .join(" ")
      .padEnd(width * 3);
    lines.push(
      `${offset.toString(16).padStart(4, "0")}  ${digits}${part.map((byte) => asciiOf(byte) ?? ".").join("")}`,
    );
  }
  return lines.join("\n");
}
