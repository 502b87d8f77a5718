apiVersion: v2
name: shop
description: PostgreSQL with a password, for the test of a namespace's restore
version: 1.0.0
