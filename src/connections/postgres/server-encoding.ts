/**
 * Encodes text for a PostgreSQL database whose encoding is not UTF8. Such a server refuses a whole statement if it
 * contains one character that the encoding lacks. Headrace's own tables therefore store those characters as JSON
 * escapes.
 *
 * Invariants:
 * - A character that the encoding supports is never escaped. Keys are compared as text, and must match the stored keys.
 * - Escapes use upper-case hex digits. `JSON.stringify` never writes such an escape for a non-ASCII character, so its
 *   output can be restored exactly.
 */
import type { PostgresConnection } from './connection.ts'

const beyondAscii = /[\u0080-\uffff]/g
/** Matches the escapes of `encodeJson`, and an escaped backslash, whose second half could look like the start of an escape. */
const escapes = /\\\\|\\uD[89AB][\dA-F]{2}\\uD[C-F][\dA-F]{2}|\\u(?!00[0-7]|D[89A-F])[\dA-F]{4}/g
/** The prefix that marks a plain text that has been stored as a JSON string. */
const jsonPrefix = 'headrace-json:'

export class ServerEncoding {
  readonly #characters: ReadonlySet<string> | null

  /** `characters` are the supported non-ASCII characters, or null if the encoding supports all characters. */
  constructor(characters: ReadonlySet<string> | null) {
    this.#characters = characters
  }

  get isComplete(): boolean {
    return this.#characters === null
  }

  /** Escapes the characters that the server cannot store. For use inside an array literal, pass a doubled `backslash`. */
  encodeJson(json: string, backslash = '\\'): string {
    const characters = this.#characters
    if (characters === null) return json
    return json.replace(beyondAscii, (unit) =>
      characters.has(unit) ? unit : `${backslash}u${unit.charCodeAt(0).toString(16).toUpperCase().padStart(4, '0')}`,
    )
  }

  decodeJson(stored: string): string {
    return this.isComplete ? stored : unescapedJson(stored)
  }

  /** Converts any text to a form that the server can store. */
  encodeText(text: string): string {
    if (this.isComplete || (this.encodeJson(text) === text && !text.startsWith(jsonPrefix))) return text
    return jsonPrefix + this.encodeJson(JSON.stringify(text))
  }

  decodeText(stored: string): string {
    if (this.isComplete || !stored.startsWith(`${jsonPrefix}"`)) return stored
    try {
      return JSON.parse(stored.slice(jsonPrefix.length)) as string
    } catch {
      // This is plain text, which only happens to begin with the prefix.
      return stored
    }
  }
}

export const completeEncoding = new ServerEncoding(null)

/** Escapes all non-ASCII characters, which is safe in every encoding. Use it only for JSON that is never compared as text. */
export const asciiEncoding = new ServerEncoding(new Set())

/** Reverses `encodeJson`. Leaves any output of `JSON.stringify` unchanged. */
export const unescapedJson = (json: string): string =>
  json.includes('\\u') ? json.replace(escapes, (found) => (found === '\\\\' ? found : (JSON.parse(`"${found}"`) as string))) : json

/**
 * Lists the code points that the server can convert to its encoding and back without change. PostgreSQL has no function
 * that tests this without raising an error. The search stops at U+25FF for single-byte encodings, which have no higher
 * characters. Characters beyond U+FFFF are always escaped.
 */
const codePointsSql = `do $$
declare
  bytes bytea;
  points integer[] := '{}';
begin
  for point in 128..case pg_encoding_max_length(pg_char_to_encoding(getdatabaseencoding())) when 1 then 9727 else 65535 end loop
    bytes := decode(to_hex(case when point < 2048 then 49280 else 14712960 + (point >> 12 << 16) end + ((point >> 6 & 63) << 8) + (point & 63)), 'hex');
    begin
      if convert_to(convert_from(bytes, 'UTF8'), 'UTF8') = bytes then points := points || point; end if;
    exception when data_exception then null;
    end;
  end loop;
  perform set_config('headrace.code_points', array_to_string(points, ' '), true);
end $$;
select current_setting('headrace.code_points') as points`

/** SQL_ASCII supports all characters, because it stores the received bytes unchanged. */
const encodings = new Map(['UTF8', 'SQL_ASCII'].map((name) => [name, completeEncoding]))

/** Queries the server once per process and encoding, and never for UTF8. The connection must not be in a transaction. */
export async function encodingOf(connection: PostgresConnection, deadlineMs: number): Promise<ServerEncoding> {
  const name = connection.serverInfo.encoding
  let encoding = encodings.get(name)
  if (encoding === undefined) {
    const points = String((await connection.script(codePointsSql, 'call', deadlineMs)).at(-1)?.rows[0]?.['points'])
    encoding = new ServerEncoding(new Set(points.split(' ').map((point) => String.fromCharCode(Number(point)))))
    encodings.set(name, encoding)
  }
  return encoding
}
