/** Parses the `traceparent` header of W3C Trace Context. */
import { singleValue } from './repeated-header.ts'

/** Matches the four fields of the header: version, trace id, span id and flags. */
const traceparentPattern = /^(?!ff)[\da-f]{2}-(?!0{32})[\da-f]{32}-(?!0{16})[\da-f]{16}-[\da-f]{2}$/

/** Returns undefined if the header is missing or invalid. */
export function parseTraceparent(header: unknown): string | undefined {
  if (typeof header !== 'string') return undefined
  const value = singleValue(header)
  return traceparentPattern.test(value) ? value : undefined
}
