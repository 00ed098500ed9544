/**
 * The value of a header field that has one value, and none with ", " in it.
 *
 * A client and its proxy may both send the field, and Node.js joins the two
 * with ", " (RFC 9110, section 5.3). Equal values count as one. Different
 * values are returned joined, so that the check of the caller refuses them.
 */
export function singleValue(header: string | readonly string[]): string {
  const joined = typeof header === 'string' ? header : header.join(', ')
  if (!joined.includes(', ')) return joined
  const [first = '', ...others] = joined.split(', ')
  return others.every((other) => other === first) ? first : joined
}
