/**
 * The one place that looks at what was thrown. Code of the user and drivers may
 * throw anything, and a look at it may throw again: `String()` for an object
 * without a prototype, a getter, even `instanceof` for a revoked Proxy.
 *
 * Nothing here throws, whatever it is given. It imports nothing: browsers load it.
 */

/** The longest reason, unless the caller names another limit. */
const reasonCharactersMax = 2_000
/** Levels of causes, lists and fields that a reason follows. */
const depthMax = 4
/** Objects that are looked at for one reason. */
const objectsMax = 32
/** Entries of a list, and names of fields, that are shown. */
const entriesMax = 5
const fieldCharactersMax = 100

/** The fields whose values are shown. Any other may hold a secret, and is only named. */
const descriptiveFields = ['code', 'status', 'statusCode', 'statusText', 'error', 'reason', 'title', 'detail', 'cause']

/**
 * Why something failed, from whatever was thrown. The text is never empty, and
 * every database can store it: a zero character or half a surrogate pair becomes U+FFFD.
 *
 * It is the `message`, if there is one. Otherwise it is the inner `errors` (Node.js
 * has one for each address of a host, and no message), the `code` and the `cause` of
 * an error, or the outline of an object: `{ status: 502, headers }`.
 */
export function errorMessage(thrown: unknown, charactersMax = reasonCharactersMax): string {
  const text = attempt(() => describe(thrown, 0, new Set())) || 'no reason given'
  return text
    .slice(0, charactersMax)
    .replaceAll('\0', '\uFFFD')
    .replace(/\p{Surrogate}/gu, '\uFFFD')
}

/** A field of what was thrown; undefined when it has none, or when reading it throws. */
export function fieldOf(thrown: unknown, name: string): unknown {
  return attempt(() => (thrown as Readonly<Record<string, unknown>> | null | undefined)?.[name])
}

/** The same for a field that should be a text, such as `code`; empty when it is none. */
export function textFieldOf(thrown: unknown, name: string): string {
  const value = fieldOf(thrown, name)
  return typeof value === 'string' ? value : ''
}

/** `instanceof` that does not throw. */
export function isInstance<T>(thrown: unknown, type: abstract new (...args: never[]) => T): thrown is T {
  return attempt(() => thrown instanceof type) === true
}

/** Also an error of another realm: under Jest, the errors of Node.js itself are no instances of `Error`. */
export function isError(thrown: unknown): thrown is Error {
  return isInstance(thrown, Error) || attempt(() => Object.prototype.toString.call(thrown)) === '[object Error]'
}

/**
 * Calls `log` with an error as it is, for its stack and its fields. What is no
 * error goes as its reason, and so does an error that the logger cannot read:
 * pino follows every cause, and writes to the error, which may be frozen.
 */
export function logThrown(thrown: unknown, log: (err: Error | string) => void): void {
  try {
    if (isError(thrown)) return log(thrown)
  } catch {
    // A logger that fails for a reason of its own fails again below.
  }
  log(errorMessage(thrown))
}

function attempt<T>(read: () => T): T | undefined {
  try {
    return read()
  } catch {
    return undefined
  }
}

/** Empty when the value says nothing, has been described already, or is beyond the limits. */
function describe(value: unknown, depth: number, seen: Set<unknown>): string {
  if (typeof value === 'function') return `function ${textFieldOf(value, 'name')}`.trim()
  if (typeof value !== 'object' || value === null) return String(value).trim().slice(0, reasonCharactersMax)
  if (depth > depthMax || seen.size >= objectsMax || seen.has(value)) return ''
  seen.add(value)
  const describePart = (part: unknown): string => (part === undefined || part === null ? '' : describe(part, depth + 1, seen))
  if (isList(value)) return describeList(value, describePart)
  const errors = fieldOf(value, 'errors')
  const message = describePart(fieldOf(value, 'message')) || (isList(errors) ? describeList(errors, describePart) : '')
  if (message !== '') return message
  if (!isError(value)) return ownText(value) || outline(value, describePart)
  const parts = [describePart(fieldOf(value, 'code')), describePart(fieldOf(value, 'cause'))].filter((part) => part !== '')
  return parts.join(': ') || `${textFieldOf(value, 'name').trim() || 'Error'} without a message`
}

function isList(value: unknown): value is readonly unknown[] {
  return attempt(() => Array.isArray(value)) === true
}

function describeList(list: readonly unknown[], describePart: (part: unknown) => string): string {
  const length = Number(fieldOf(list, 'length'))
  const first = Array.from({ length: Math.min(length, entriesMax) }, (_, index) => describePart(fieldOf(list, String(index))))
  const texts = [...new Set(first)].filter((text) => text !== '')
  if (texts.length > 0 && length > entriesMax) texts.push(`and ${length - entriesMax} more`)
  return texts.join('; ')
}

/** What an object with a `toString` of its own says. Bytes are data, not a reason. */
function ownText(value: object): string {
  const text = ArrayBuffer.isView(value) ? '' : (attempt(() => String(value)) ?? '')
  return text.startsWith('[object ') ? '' : text.trim().slice(0, reasonCharactersMax)
}

function outline(value: object, describePart: (part: unknown) => string): string {
  const type = textFieldOf(fieldOf(value, 'constructor'), 'name').trim()
  if (ArrayBuffer.isView(value)) return type
  const names = attempt(() => Object.keys(value))
  if (names === undefined) return 'an object that cannot be read'
  const parts = descriptiveFields.flatMap((name) => {
    const text = describePart(fieldOf(value, name))
    return text === '' ? [] : [`${name}: ${text}`]
  })
  const others = names.filter((name) => !descriptiveFields.includes(name))
  const fields = [...parts, ...others.slice(0, entriesMax), ...(others.length > entriesMax ? ['…'] : [])].map(truncate)
  const body = fields.length === 0 ? '{}' : `{ ${fields.join(', ')} }`
  return type === '' || type === 'Object' ? body : `${truncate(type)} ${body}`
}

function truncate(text: string): string {
  return text.length > fieldCharactersMax ? `${text.slice(0, fieldCharactersMax)}…` : text
}
