/**
 * All inspection of thrown values goes through this file. User code and drivers may throw any value, and inspecting
 * that value may throw again. Examples are `String()` on an object without a prototype, a getter, and even `instanceof`
 * on a revoked Proxy.
 *
 * The functions in this file never throw, whatever value they inspect. The file imports nothing, because browsers load
 * it.
 */

const reasonCharactersMax = 2_000
/** The limits of one description: the depth of nested causes, the objects that are inspected, and the entries that are shown. */
const depthMax = 4
const objectsMax = 32
const entriesMax = 5
const fieldCharactersMax = 100

/** The fields whose values appear in an error description. Any other field may contain a secret, so only its name appears. */
const descriptiveFields = ['code', 'status', 'statusCode', 'statusText', 'error', 'reason', 'title', 'detail', 'cause']

/**
 * Returns a description of any thrown value. The text is never empty. Every database can store it, because NUL
 * characters and unpaired surrogates are replaced with U+FFFD.
 *
 * The description is the `message`, if there is one. Otherwise it is the first of these that applies:
 * - The nested `errors`. Node.js reports one error for each address of a host, and no overall message.
 * - The `code` and the `cause` of an error.
 * - An outline of an object, such as `{ status: 502, headers }`.
 */
export function errorMessage(thrown: unknown, charactersMax = reasonCharactersMax): string {
  const text = attempt(() => describe(thrown, 0, new Set())) || 'no reason given'
  return text
    .slice(0, charactersMax)
    .replaceAll('\0', '\uFFFD')
    .replace(/\p{Surrogate}/gu, '\uFFFD')
}

/** Returns undefined if the field is missing, or if reading it throws. */
export function fieldOf(thrown: unknown, name: string): unknown {
  return attempt(() => (thrown as Readonly<Record<string, unknown>> | null | undefined)?.[name])
}

/** Like `fieldOf`, but returns an empty string if the value is not a string. */
export function textFieldOf(thrown: unknown, name: string): string {
  const value = fieldOf(thrown, name)
  return typeof value === 'string' ? value : ''
}

export function isInstance<T>(thrown: unknown, type: abstract new (...args: never[]) => T): thrown is T {
  return attempt(() => thrown instanceof type) === true
}

/**
 * Also accepts an `Error` from another realm. Under Jest, the errors that Node.js itself creates are not instances of
 * `Error`.
 */
export function isError(thrown: unknown): thrown is Error {
  return isInstance(thrown, Error) || attempt(() => Object.prototype.toString.call(thrown)) === '[object Error]'
}

/**
 * Passes an error to `log` unchanged, so that its stack and its fields are logged. Passes only the text from
 * `errorMessage` if the value is not an error, or if the logger fails on it. The logger can fail because pino follows
 * every cause and modifies the error, which may be frozen.
 */
export function logThrown(thrown: unknown, log: (err: Error | string) => void): void {
  try {
    if (isError(thrown)) return log(thrown)
  } catch {
    // Fall back to logging the message. If the logger itself is broken, the call below throws again.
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

/** Returns an empty string if the value has no useful content, has already been described, or exceeds the limits. */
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

/**
 * Returns the result of a custom `toString`, or an empty string. Buffers and typed arrays are skipped, because they
 * contain data.
 */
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
