/** Whether a value is a `Date`, also one of another realm: under Jest, those of `structuredClone` and `fs.stat` are. */
export function isDate(value: unknown): value is Date {
  return value instanceof Date || (typeof value === 'object' && Object.prototype.toString.call(value) === '[object Date]')
}
