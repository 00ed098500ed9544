/**
 * Lists the releases. Each release has a folder in this directory, with the files that its build generated. The tests
 * need only those files, and never the release's commit.
 */
export const commits = { '0.1.0': '81a1c7f', '0.2.0': '65c8e7d', '0.3.0': 'a02cf73', '0.4.0': '71417d0', '0.5.0': '4245f47' } as const

export type Release = keyof typeof commits
export const releases = Object.keys(commits) as readonly Release[]

/** Returns the release `first` and all later releases. */
export const releasesSince = (first: Release): readonly Release[] => releases.slice(releases.indexOf(first))

/** The releases whose programs must keep working. Of the earlier releases, only the data must. */
export const releasesWithPrograms = releasesSince('0.5.0')

/** The schema in which a release creates Headrace's tables in PostgreSQL. */
export const schemaOf = (release: Release): string => (releasesSince('0.3.0').includes(release) ? 'headrace' : 'public')

/** Returns the name of the PostgreSQL table in which a prepared branch of the given release holds a lock. */
export const epochTableOf = (release: Release): string =>
  `${schemaOf(release)}.${release === '0.1.0' ? 'headrace_partition' : 'headrace_epoch'}`

/**
 * Returns the name of the coordinator that wrote the data in a release's `parts/transactions` folder. The stored
 * transaction ids begin with this name.
 */
export const deploymentOf = (release: Release): string => `r${commits[release]}`
