/** The faults that hit three nodes with one database. The simulation has the whole matrix of such faults. */
import { expect } from 'vitest'
import { pause } from './callers.ts'
import type { Group } from './group.ts'

/** Kills the owner's node, freezes the next owner for longer than the heartbeat timeout, and cuts the next one off from home. */
export async function hitThreeOwners(group: Group): Promise<void> {
  const killed = await group.owner()
  const { ended } = killed.node
  for (const pid of group.processesOf(killed)) process.kill(pid, 'SIGKILL')
  await ended
  await expect.poll(async () => (await group.owner()).name).not.toBe(killed.name)
  await group.restart(killed)

  const frozen = group.processesOf(await group.owner())
  for (const pid of frozen) process.kill(pid, 'SIGSTOP')
  await pause(5_000)
  for (const pid of frozen) process.kill(pid, 'SIGCONT')
  await pause(1_000)

  const cutOff = await group.owner()
  cutOff.home.cut()
  await pause(4_000)
  cutOff.home.heal()
  await pause(1_000)
}
