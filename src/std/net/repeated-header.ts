/**
 * Returns the value of a header that must have a single value, and whose value never contains ", ".
 *
 * A client and its proxy may both send the header, and Node.js joins the two values with ", " (RFC 9110, section 5.3).
 * Equal values count as one value. Different values are returned joined, so that the caller's validation rejects them.
 */
export function singleValue(header: string | readonly string[]): string {
  const joined = typeof header === 'string' ? header : header.join(', ')
  if (!joined.includes(', ')) return joined
  const [first = '', ...others] = joined.split(', ')
  return others.every((other) => other === first) ? first : joined
}
