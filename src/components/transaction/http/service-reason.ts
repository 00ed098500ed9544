/** Finds the reason for a failure in the response of a service, as one short line for an error message. */
import { errorMessage } from '../../../std/errors/thrown-values.ts'

/** The reason must fit into the error message that a journal stores, beside the origin and the status. */
const reasonCharactersMax = 300
/** Only the start of a text is searched for a reason. */
const searchedCharactersMax = 8_192
/** Matches the names of the fields that describe an error, in problem documents (RFC 9457) and in other common formats. */
const reasonField = /^(error_?)?(code|title|message|msg|detail|reason|description)$|^errors?$/i

/** Returns the values of the fields that describe an error, or an empty string if there are none. Other fields may contain secrets. */
export function reasonInJson(body: unknown): string {
  return asLine([...new Set(reasonsIn(body))].join(': '))
}

function reasonsIn(value: unknown): string[] {
  if (typeof value === 'string' || typeof value === 'number') return value === '' ? [] : [String(value)]
  if (typeof value !== 'object' || value === null) return []
  if (Array.isArray(value)) return value.flatMap(reasonsIn)
  return Object.entries(value).flatMap(([name, field]) => (reasonField.test(name) ? reasonsIn(field) : []))
}

/** Returns the start of a body, without any markup. Returns an empty string for a type that is not text. */
export function reasonInText(type: string, text: string): string {
  if (!/^$|^text\/|json|xml/i.test(type)) return ''
  const start = text.slice(0, searchedCharactersMax)
  return asLine(/html|xml/i.test(type) ? start.replace(/<(script|style)\b.*?(<\/\1>|$)|<[^<>]*>?/gis, ' ') : start)
}

/** Ends a sentence of an error message, with the reason if there is one. */
export function withReason(sentence: string, reason: string): string {
  return reason === '' ? `${sentence}.` : `${sentence}: ${reason.replace(/\.$/, '')}.`
}

function asLine(text: string): string {
  const line = text.replace(/[\s\p{Cc}]+/gu, ' ').trim()
  return line.length > reasonCharactersMax ? `${errorMessage(line, reasonCharactersMax)}…` : line
}
