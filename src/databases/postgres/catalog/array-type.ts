/**
 * Predicts the text that an array column returns, if the array has one dimension and no spaces around its elements.
 * https://www.postgresql.org/docs/current/arrays.html#ARRAYS-IO
 */
import { text } from '../../sql/value-types.ts'
import { unknown, type ValueType } from '../../table-contract.ts'

/** Matches an element and the delimiter after it. */
const elements = /(?:"([^"\\]*(?:\\.[^"\\]*)*)"|([^\t-\r {}",\\]+))(?:,(?!$)|\}$)/gsy
const needsQuotes = /^$|^null$|[\t-\r {}",\\]/i

export function arrayType(element: ValueType, lengthMax: number): ValueType {
  const base = text(lengthMax)
  const store: ValueType['store'] = (value) => {
    if (value === '{}') return value
    if (typeof value !== 'string' || !value.startsWith('{') || base.store(value) === unknown) return unknown
    const printed: string[] = []
    let isComplete = false
    for (const [match, quoted, bare = ''] of value.slice(1).matchAll(elements)) {
      const stored = /^null$/i.test(bare) ? null : element.store(quoted?.replace(/\\(.)/gs, '$1') ?? bare)
      if (stored === unknown) return unknown
      const item = String(stored)
      printed.push(stored === null ? 'NULL' : needsQuotes.test(item) ? `"${item.replace(/["\\]/g, '\\$&')}"` : item)
      isComplete = match.endsWith('}')
    }
    return isComplete ? `{${printed.join(',')}}` : unknown
  }
  return { store, fold: () => null }
}
