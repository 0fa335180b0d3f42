namespace: tiebeam
name: cluster
version: 0.3.0
readme: README.md
authors: [The Tiebeam project]
description: Installs Tiebeam, applies a cluster's definition, runs jobs, and reads devices and values.
license: [Apache-2.0]
tags: [infrastructure]
