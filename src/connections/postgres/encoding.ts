/**
 * Text for a database whose encoding is not UTF8. Such a server refuses a whole statement for one character that
 * it lacks, so Headrace's own tables get these characters as JSON escapes.
 *
 * What must hold:
 * - A character that the encoding has is never escaped. Keys are compared as text, also with the keys that
 *   earlier releases have stored.
 * - Escapes have upper-case digits. `JSON.stringify` writes no such escape beyond ASCII, so its text is restored exactly.
 */
import type { PostgresConnection } from './connection.ts'

const beyondAscii = /[\u0080-\uffff]/g
/** An escaped backslash is matched so that its second half begins no escape. */
const escapes = /\\\\|\\uD[89AB][\dA-F]{2}\\uD[C-F][\dA-F]{2}|\\u(?!00[0-7]|D[89A-F])[\dA-F]{4}/g
/** Precedes a plain text that is stored as a JSON string. */
const jsonPrefix = 'headrace-json:'

export class ServerEncoding {
  readonly #characters: ReadonlySet<string> | null

  /** `characters`: those that the encoding has beyond ASCII; null if it has all. */
  constructor(characters: ReadonlySet<string> | null) {
    this.#characters = characters
  }

  get isComplete(): boolean {
    return this.#characters === null
  }

  /** JSON with the same meaning that the server can store. Inside an array literal, `backslash` must be doubled. */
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

  /** Any text in a form that the server can store. */
  encodeText(text: string): string {
    if (this.isComplete || (this.encodeJson(text) === text && !text.startsWith(jsonPrefix))) return text
    return jsonPrefix + this.encodeJson(JSON.stringify(text))
  }

  decodeText(stored: string): string {
    if (this.isComplete || !stored.startsWith(`${jsonPrefix}"`)) return stored
    try {
      return JSON.parse(stored.slice(jsonPrefix.length)) as string
    } catch {
      // An earlier release has stored a text that happens to begin with the prefix.
      return stored
    }
  }
}

export const completeEncoding = new ServerEncoding(null)

/** For JSON that is never compared as text, and so needs no knowledge of the encoding: every encoding has ASCII. */
export const asciiEncoding = new ServerEncoding(new Set())

/** Undoes `ServerEncoding.json`. Changes no text that `JSON.stringify` has written. */
export const unescapedJson = (json: string): string =>
  json.includes('\\u') ? json.replace(escapes, (found) => (found === '\\\\' ? found : (JSON.parse(`"${found}"`) as string))) : json

/**
 * Lists the code points that the server converts to its encoding and back unchanged. It has no function that tells this
 * without raising an error. No single-byte encoding has a character beyond U+25FF, and those beyond U+FFFF are always escaped.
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

/** SQL_ASCII stores the bytes that it gets. */
const encodings = new Map(['UTF8', 'SQL_ASCII'].map((name) => [name, completeEncoding]))

/** Asks the server once per process and encoding, and never for UTF8. The connection must be outside of a transaction. */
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
