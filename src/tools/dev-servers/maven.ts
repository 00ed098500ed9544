/**
 * Provides the JAR files of the Java-based brokers that tests run. Maven downloads the files once, and they are cached
 * in `~/.cache/headrace-tests`.
 */
import { execFile, spawnSync } from 'node:child_process'
import { createHash } from 'node:crypto'
import { existsSync, mkdirSync, mkdtempSync, renameSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { findProgram, programMissing, programPath } from './binaries.ts'
import { testCacheFolder } from './cache-folder.ts'

const javaVersionMin = 17
const fetchMsMax = 300_000

/** JVM options that shorten startup on a small machine. With these options, the JVM runs at about half its normal speed. */
export const quickStartJvmArgs: readonly string[] = ['-XX:TieredStopAtLevel=1', '-XX:+UseSerialGC', '-Xshare:auto']

const jarsFolder = (artifacts: readonly string[]): string =>
  join(testCacheFolder(), `jars-${createHash('sha256').update(artifacts.join()).digest('hex').slice(0, 16)}`)

/** Says whether Java or Maven is missing, or returns null. Does not check whether the registry has the artifacts. */
export function javaMissing(artifacts: readonly string[]): string | null {
  const java = findProgram('java')
  if (java === null) return programMissing('java')
  const version = /version "(\d+)/.exec(spawnSync(java, ['-version'], { encoding: 'utf8' }).stderr ?? '')?.[1]
  if (Number(version ?? 0) < javaVersionMin)
    return `Java ${javaVersionMin} or newer is needed, and ${java} is ${version ?? 'of no known version'}`
  return existsSync(jarsFolder(artifacts)) ? null : programMissing('maven')
}

/** Includes the dependencies of the artifacts (`group:name:version`). Downloads the files that are not cached. */
export async function classPath(artifacts: readonly string[]): Promise<string> {
  const folder = jarsFolder(artifacts)
  if (!existsSync(folder)) await fetchJars(artifacts, folder)
  return join(folder, '*')
}

async function fetchJars(artifacts: readonly string[], folder: string): Promise<void> {
  mkdirSync(testCacheFolder(), { recursive: true })
  const draft = mkdtempSync(`${folder}-`)
  const coordinatesXml = (artifact: string): string => {
    const [group, name, version] = artifact.split(':')
    return `<groupId>${group}</groupId><artifactId>${name}</artifactId><version>${version}</version>`
  }
  const dependencies = artifacts.map((artifact) => `<dependency>${coordinatesXml(artifact)}</dependency>`).join('')
  try {
    writeFileSync(
      join(draft, 'pom.xml'),
      `<project><modelVersion>4.0.0</modelVersion>${coordinatesXml('headrace:tests:1')}<dependencies>${dependencies}</dependencies></project>`,
    )
    const goal = 'org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies'
    const args = ['--quiet', '--batch-mode', goal, '-DincludeScope=runtime', '-DoutputDirectory=jars']
    await promisify(execFile)(programPath('mvn'), args, { cwd: draft, timeout: fetchMsMax })
    renameSync(join(draft, 'jars'), folder)
  } catch (error) {
    // Ignore the error if another process has downloaded the same JAR files in the meantime.
    if (!existsSync(folder)) throw new Error(`Maven could not fetch ${artifacts[0]} from its registry`, { cause: error })
  } finally {
    rmSync(draft, { recursive: true, force: true })
  }
}
