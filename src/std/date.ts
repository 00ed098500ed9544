/**
 * Returns true if a value is a `Date`, including a `Date` from another JavaScript realm. Under Jest, `structuredClone`
 * and `fs.stat` return such dates.
 */
export function isDate(value: unknown): value is Date {
  return value instanceof Date || (typeof value === 'object' && Object.prototype.toString.call(value) === '[object Date]')
}
