/** The optional components that a simulation run can include in addition to the app and its databases. */
import type { World } from './world.ts'

export const components = {
  none: 'nothing',
  queue: 'commands come through a queue',
  events: 'commands emit events, and programs consume them',
  sagas: 'coordinators of sagas, and their services',
  'follow-ups': 'commands send commands, call a service, and run on a schedule',
  live: 'live queries, and watchers',
} as const

export type ComponentName = keyof typeof components

/** Chooses the components of a simulation run at random. Most runs get no component, because each component makes the run slower. */
export function chooseComponents(world: World): readonly ComponentName[] {
  const followUps: ComponentName[] = world.fork('follow-ups').chance(0.35) ? ['follow-ups'] : []
  const live: ComponentName[] = world.fork('live').chance(0.4) ? ['live'] : []
  const random = world.fork('beside')
  if (random.chance(0.6)) return [...followUps, ...live]
  return [
    ...followUps,
    ...live,
    ...random.pick<readonly ComponentName[]>([['queue'], ['events'], ['queue', 'events'], ['sagas'], ['sagas']]),
  ]
}
