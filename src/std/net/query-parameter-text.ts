/**
 * The rules that the client and the edge share for encoding the input of a query in a URL. They ensure that each value
 * has exactly one place and one representation in the URL.
 */

/** A URL cannot represent an unpaired surrogate directly, but JSON can escape it. */
export function isWellFormedText(value: unknown): value is string {
  return typeof value === 'string' && !/[\ud800-\udfff]/.test(value.replace(/[\ud800-\udbff][\udc00-\udfff]/g, ''))
}

/** A name must fit into the comma-separated lists of `$json` and `$list`, and must not be one of the reserved names. */
export const isValidParameterName = (name: string): boolean => isWellFormedText(name) && !/^$|,|^\$(?:json|list|input)$/.test(name)

/** A string that cannot be parsed as JSON is unambiguous, so it is sent without quotation marks even where values are JSON. */
export function isBareText(value: unknown): value is string {
  if (!isWellFormedText(value)) return false
  try {
    JSON.parse(value)
    return false
  } catch {
    return true
  }
}
