/** Lets a test app observe the batches that its home commits. */
import type { BatchRecord, Home, OpenHome } from '../../home/contract.ts'

/**
 * Wraps the function that opens home, so that `onCommit` receives the record of each batch after the batch has
 * committed. Each batch first waits for the result of `beforeBatch`.
 */
export function withCommitListener(
  open: OpenHome,
  onCommit: (record: BatchRecord) => void,
  beforeBatch?: () => Promise<void> | null,
): OpenHome {
  return async (options) => {
    const home: Home = await open(options)
    const begin = home.begin.bind(home)
    return Object.assign(home, {
      async begin(...args: Parameters<Home['begin']>) {
        await beforeBatch?.()
        const batch = await begin(...args)
        const commit = batch.commit.bind(batch)
        return Object.assign(batch, {
          async commit(record: BatchRecord) {
            const committed = await commit(record)
            onCommit(record)
            return committed
          },
        })
      },
    })
  }
}
