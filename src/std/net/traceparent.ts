/** The header of W3C Trace Context. */
import { singleValue } from './repeated-header.ts'

/** Version, trace, span and flags. */
const traceparentPattern = /^(?!ff)[\da-f]{2}-(?!0{32})[\da-f]{32}-(?!0{16})[\da-f]{16}-[\da-f]{2}$/

/** The header `traceparent`, which says what trace a request belongs to; undefined when there is none that can be read. */
export function parseTraceparent(header: unknown): string | undefined {
  if (typeof header !== 'string') return undefined
  const value = singleValue(header)
  return traceparentPattern.test(value) ? value : undefined
}
