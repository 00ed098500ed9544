/**
 * Tests of Kafka and RocketMQ are skipped if their brokers are not available, even in CI, because few machines can
 * reach every package registry. With HEADRACE_CASES=all, these tests fail instead.
 */
import { classPath } from '../../src/tools/dev-servers/maven.ts'

/**
 * Downloads the broker's JAR files, and returns a suffix for a test name. The suffix is empty if the broker can start,
 * and otherwise says why the test is skipped.
 */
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
