/** Whatever comes, also at several places at once. A new fault is an entry in a file of this folder. */
import type { Fault, Scene } from './fault.ts'
import { besideFaults } from './component-faults.ts'
import { fileFaults } from './file-faults.ts'
import { homeFaults } from './home-faults.ts'
import { nodeFaults } from './node-faults.ts'

export const faults: Readonly<Record<string, Fault>> = { ...nodeFaults, ...homeFaults, ...fileFaults, ...besideFaults }

/** Until `endMs`, of the kinds named; resolves when all of them are over. */
export async function trouble(scene: Scene, names: readonly string[], endMs: number): Promise<void> {
  const { world, nodes } = scene
  const pauses = world.fork('pauses')
  const troubled = new Set<string>()
  const under = new Set<Promise<void>>()
  for (let n = 1; world.now < endMs; n++) {
    await world.pause(pauses.int(pauses.pick([500, 3_000, 8_000])))
    const random = world.fork(`fault ${n}`)
    const name = random.pick(names)
    const fault = faults[name]
    const node = random.pick(nodes)
    const place = fault?.at === 'node' ? node.name : String(fault?.at)
    if (fault?.at === 'beside' && scene.beside.length === 0) continue
    if (fault === undefined || troubled.has(place) || (troubled.size > 1 && random.chance(0.7)) || !world.may(`f${n}`)) continue
    troubled.add(place)
    world.log(`FAULT f${n}: ${name} at ${place}`)
    world.lastFaultAt = Number.POSITIVE_INFINITY
    scene.stir()
    await world.pause(random.int(30))
    const home = random.pick(scene.servers)
    const running = fault.run({ ...scene, home }, node, random).then(() => {
      troubled.delete(place)
      under.delete(running)
      if (under.size === 0) world.lastFaultAt = world.now
      world.log(`f${n} is over`)
    })
    under.add(running)
  }
  await Promise.all(under)
}
