/**
 * Checks that only the owner commits. The batch number in home must increase by one with each batch, and only one node
 * may commit in each epoch. If the app has partitions, this holds for the home of each partition.
 */
import { schema } from '../app.ts'
import type { MakeRule } from './rule.ts'

export const oneOwner: MakeRule = (violated) => {
  /** For each partition, the host that has committed in each epoch. */
  const homes = new Map<number | undefined, Map<unknown, string>>()
  return {
    committed({ server, host, partition, changes, before, after }) {
      if (server !== 'home' && partition === undefined) return
      const owners = homes.get(partition) ?? new Map<unknown, string>()
      homes.set(partition, owners)
      const tables = [...changes.keys()]
      const isWork = tables.some((table) => table in schema || table.startsWith('headrace_outcome'))
      if (before === undefined || after === undefined || before['batch'] === after['batch']) {
        if (isWork) violated(`${host} changed ${tables.join(', ')} without moving home`)
        return
      }
      const { batch, epoch } = after
      if (Number(batch) !== Number(before['batch']) + 1) violated(`batch ${before['batch']} was followed by ${batch}`)
      if (Number(epoch) < Number(before['epoch'])) violated(`epoch ${before['epoch']} was followed by ${epoch}`)
      // Attribute the commit to the host that sent it, regardless of the owner that the commit records in home.
      const owner = owners.get(epoch) ?? host
      if (owner !== host) violated(`${owner} and ${host} committed in epoch ${epoch}`)
      owners.set(epoch, owner)
    },
    lost({ epochOf }) {
      for (const [partition, owners] of homes)
        for (const epoch of owners.keys()) if (Number(epoch) > epochOf(partition)) owners.delete(epoch)
    },
  }
}
