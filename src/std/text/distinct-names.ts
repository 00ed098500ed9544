/**
 * Makes the column names of a result distinct, so that a row object can hold every column. Of several columns with one
 * name, the last keeps the name, and the others become `id:1`, `id:2` and so on. Returns `names` itself if they are
 * already distinct.
 */
export function distinctNames(names: readonly string[]): readonly string[] {
  if (names.length < 2) return names
  const taken = new Set(names)
  if (taken.size === names.length) return names
  return names.map((name, index) => {
    if (names.lastIndexOf(name) === index) return name
    let number = 1
    while (taken.has(`${name}:${number}`)) number += 1
    taken.add(`${name}:${number}`)
    return `${name}:${number}`
  })
}
