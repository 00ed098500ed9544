/**
 * Remembers how each command and query has called `find` and `count` in this process, for `operate/costs/index-advice.ts`. A repeated
 * call allocates nothing.
 */
import type { Selection } from '../../databases/selection-contract.ts'
import type { Tables } from '../../app/table.ts'

/** The reads of one table with the same columns, operators and order. */
export interface ReadShape {
  readonly table: Tables[string]
  latest: Selection
}

/** The maximum number of shapes of one command or query. Further shapes are ignored. */
const shapesMax = 32

const shapesByHandler = new WeakMap<object, ReadShape[]>()

/** `handler` is the command or the query. */
export function recordRead(handler: object, table: Tables[string], selection: Selection): void {
  const shapes = shapesByHandler.get(handler)
  if (shapes === undefined) return void shapesByHandler.set(handler, [{ table, latest: selection }])
  for (const shape of shapes) {
    if (shape.table !== table || !isAlike(shape.latest, selection)) continue
    shape.latest = selection
    return
  }
  if (shapes.length < shapesMax) shapes.push({ table, latest: selection })
}

export const readShapesOf = (handler: object): readonly ReadShape[] => shapesByHandler.get(handler) ?? []

function isAlike(a: Selection, b: Selection): boolean {
  if (a.conditions.length !== b.conditions.length || a.order.length !== b.order.length) return false
  for (let at = 0; at < a.conditions.length; at++)
    if (a.conditions[at]?.column !== b.conditions[at]?.column || a.conditions[at]?.operator !== b.conditions[at]?.operator) return false
  for (let at = 0; at < a.order.length; at++) if (a.order[at]?.column !== b.order[at]?.column) return false
  return true
}
