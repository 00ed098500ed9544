/** What a client and an edge must agree on, so that each value of a query has one place and one spelling in its address. */

/** Half of a surrogate pair has no form in an address, and JSON has an escape for it. */
export function isWellFormedText(value: unknown): value is string {
  return typeof value === 'string' && !/[\ud800-\udfff]/.test(value.replace(/[\ud800-\udbff][\udc00-\udfff]/g, ''))
}

/** Whether `$json` and `$list` can hold the name, and it is none of their own. */
export const isValidParameterName = (name: string): boolean => isWellFormedText(name) && !/^$|,|^\$(?:json|list|input)$/.test(name)

/** Whether a value is a text that nobody could take for JSON: among values of JSON it stands without quotation marks. */
export function isBareText(value: unknown): value is string {
  if (!isWellFormedText(value)) return false
  try {
    JSON.parse(value)
    return false
  } catch {
    return true
  }
}
