/** Bytes as people read them: 512 bytes, 1.5 GiB, 266 GiB. */
export function byteText(value: number): string {
  const units = ['bytes', 'KiB', 'MiB', 'GiB', 'TiB']
  let unit = 0
  let rest = value
  while (rest >= 1024 && unit < units.length - 1) {
    rest /= 1024
    unit += 1
  }
  return `${unit === 0 ? rest : rest.toFixed(rest >= 100 ? 0 : 1)} ${units[unit]}`
}
