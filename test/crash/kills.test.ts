/** Kills a real process that writes to three SQLite files, at the crash points that expose the planted bugs. */
import { expect, test } from 'vitest'
import { pinnedKills, violationsOf } from './pinned-kills.ts'
import { builtDist } from './world.ts'

const kills = new Map(pinnedKills.map((kill) => [kill.crashAt.name, kill]))

test.for([...kills.values()])('no command is lost, duplicated or partially applied by a kill at $crashAt.name', async (kill) => {
  expect(await violationsOf(kill, builtDist)).toEqual([])
})
