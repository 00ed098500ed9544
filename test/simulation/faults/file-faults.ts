/** Faults that hit a node with SQLite files at the moment when the node writes to these files. */
import { network } from '../net/network.ts'
import type { Fault } from './fault.ts'

export const fileFaults: Readonly<Record<string, Fault>> = {
  /**
   * Kills the owner or the whole node just before or just after a commit to one of the SQLite files. Home may then have
   * committed a batch that the other databases do not contain yet.
   */
  endInCommit: {
    at: 'node',
    async run({ world }, node, random) {
      const { disk } = node
      if (disk === null) return
      let stepsLeft = 1 + random.int(8)
      let undo = (): void => {}
      const injectFault = random.pick([
        () => node.owner?.kill('killed in a commit'),
        () => {
          for (const process of node.processes) process.kill('killed in a commit')
        },
        () => {
          undo = network.powerOff(node.host, node.processes)
        },
      ])
      disk.trap = (moment) => {
        stepsLeft -= 1
        if (stepsLeft > 0) return
        disk.trap = null
        world.log(`the trap ${moment} of ${node.name}`)
        injectFault()
      }
      await world.sleep(random.int(5_000))
      disk.trap = null
      undo()
      node.start()
    },
  },
}
