/**
 * The rules that the client and the edge share for encoding the input of a query in a URL. They ensure that each value
 * has exactly one place and one representation in the URL.
 */

/** Returns true for a string without unpaired surrogates. A URL cannot represent an unpaired surrogate directly, but JSON can escape it. */
export function isWellFormedText(value: unknown): value is string {
  return typeof value === 'string' && !/[\ud800-\udfff]/.test(value.replace(/[\ud800-\udbff][\udc00-\udfff]/g, ''))
}

/**
 * Returns true if the name can appear in the comma-separated lists of the `$json` and `$list` URL parameters, and is
 * not one of the reserved names `$json`, `$list` and `$input`.
 */
export const isValidParameterName = (name: string): boolean => isWellFormedText(name) && !/^$|,|^\$(?:json|list|input)$/.test(name)

/**
 * Returns true for a string that cannot be parsed as JSON. Such a string is unambiguous, so it is sent without
 * quotation marks even in a URL parameter whose values are JSON.
 */
export function isBareText(value: unknown): value is string {
  if (!isWellFormedText(value)) return false
  try {
    JSON.parse(value)
    return false
  } catch {
    return true
  }
}
