/**
 * Tests of Kafka and RocketMQ are skipped if their brokers are not available, even in CI, because few machines reach
 * every registry. With HEADRACE_CASES=all, they fail instead.
 */
import { classPath } from '../../src/dev-servers/maven.ts'

/** For the name of a test: empty when the broker can start, else why it is skipped. Fetches its jars. */
export async function brokerSkipSuffix(missing: string | null, artifacts: readonly string[]): Promise<string> {
  const reason =
    missing ??
    (await classPath(artifacts).then(
      () => null,
      (error: Error) => error.message,
    ))
  if (reason !== null && process.env['HEADRACE_CASES'] === 'all') throw new Error(reason)
  return reason === null ? '' : ` (skipped: ${reason})`
}
